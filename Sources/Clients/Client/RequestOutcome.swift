import RoostBase
import RoostClientCore
import RoostWire

/// A request identifier, consisting of a session ID and a sequence number.
public struct RequestID: Sendable, Hashable, CustomStringConvertible {
  /// The ID of the session that sent the request.
  public let session: UInt64
  /// The request's sequence number within the session.
  public let sequence: UInt64

  /// Creates a request ID.
  ///
  /// - Parameters:
  ///   - session: The session ID.
  ///   - sequence: The request's sequence number within the session.
  public init(session: UInt64, sequence: UInt64) {
    self.session = session
    self.sequence = sequence
  }

  /// The ID in the format that `kvctl outcome` accepts.
  public var description: String { "\(session) \(sequence)" }
}

/// The outcome of an earlier request.
public enum RequestOutcome: Sendable, Equatable {
  /// The request took effect.
  case executed
  /// The request was rejected and had no effect.
  case refused(ClientError)
  /// The request wasn't executed and never will be.
  case aborted
  /// The request is waiting for a lock.
  case waiting
  /// The outcome is no longer stored, because the session ended or the client acknowledged the
  /// reply.
  case forgotten
}

/// The current status of a session.
public struct SessionReport: Sendable, Equatable {
  /// The session ID, which is never reused.
  public let id: UInt64
  /// The session's time to live (TTL).
  public let lifetime: Duration
  /// The time until the session expires unless it is renewed.
  public let remaining: Duration
  /// The number of keys attached to the session.
  public let keys: UInt64
  /// The number of lock requests in this session, counting both holders and waiters.
  public let locks: UInt64
  /// The human-readable label that identifies the client.
  public let label: String
}

extension Cluster {
  /// Looks up the outcome of a request, aborting the request if it hasn't been executed.
  ///
  /// - Parameter request: The request ID, typically from ``ClientError/request``.
  /// - Returns: The request's outcome.
  /// - Throws: ``ClientError`` if the ID is invalid or the lookup fails.
  public func outcome(of request: RequestID) async throws -> RequestOutcome {
    guard request.session > 0, request.sequence > 0 else {
      throw ClientError(.invalid, "invalid request ID '\(request)': both numbers must be positive")
    }
    let lookup = Outcome(
      session: SessionID(request.session),
      sequence: SequenceNumber(request.sequence)
    )
    let reply = try await run(.outcome(lookup))
    guard case .outcome(let outcome) = reply else { throw ClientError.unexpectedReply }
    switch outcome {
    case .executed(.failure(let failure)): return .refused(ClientError(failure))
    case .executed: return .executed
    case .aborted: return .aborted
    case .waiting: return .waiting
    case .discarded: return .forgotten
    }
  }
}

extension Admin {
  /// Returns a page of active sessions, sorted by ID.
  ///
  /// - Parameters:
  ///   - id: The last ID of the previous page, or 0 for the first page.
  ///   - limit: The maximum number of sessions to return, up to 250.
  /// - Returns: The sessions, or an empty array if there are no more.
  /// - Throws: ``ClientError`` if the request fails.
  public func sessions(after id: UInt64 = 0, limit: Int = 250) async throws -> [SessionReport] {
    let query = Query.sessions(after: id, limit: UInt32(clamping: limit))
    let reply = try await cluster.send(.query(.linearizable, query))
    guard case .inspection(.sessions(let sessions)) = reply else {
      throw ClientError.unexpectedReply
    }
    return sessions.map {
      SessionReport(
        id: $0.id.rawValue,
        lifetime: .milliseconds(Int64(clamping: $0.ttl)),
        remaining: .milliseconds(Int64(clamping: $0.remaining)),
        keys: $0.keyCount,
        locks: $0.lockRequestCount,
        label: String(decoding: $0.label, as: UTF8.self)
      )
    }
  }
}

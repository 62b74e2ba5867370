import RoostBase
import RoostClientCore
import RoostWire

/// A request identifier, consisting of a session ID and a sequence number.
public struct ClientRequestID: Sendable, Hashable, Codable, CustomStringConvertible {
  /// The ID of the session that sent the request.
  package let session: UInt64
  /// The request's sequence number within the session.
  package let sequence: UInt64

  package init(session: UInt64, sequence: UInt64) {
    self.session = session
    self.sequence = sequence
  }

  /// The ID in the format that `kvctl debug outcome` accepts.
  public var description: String { "\(session) \(sequence)" }
}

/// The outcome of an earlier request.
@nonexhaustive
public enum RequestOutcome: Sendable, Equatable {
  /// The request took effect.
  case executed
  /// The request was rejected and had no effect.
  case refused(RoostError)
  /// The request wasn't executed and never will be.
  case aborted
  /// The request is waiting for a lock.
  case waiting
  /// The outcome is no longer stored, because the session ended or the client acknowledged the
  /// reply.
  case forgotten
}

extension ClusterClient {
  /// Looks up the outcome of a request, aborting the request if it hasn't been executed.
  ///
  /// - Parameter request: The request ID, typically from ``RoostError/request``.
  /// - Returns: The request's outcome.
  /// - Throws: ``RoostError`` if the ID is invalid or the lookup fails.
  public func outcome(of request: ClientRequestID) async throws -> RequestOutcome {
    guard request.session > 0, request.sequence > 0 else {
      throw RoostError(.invalid, "invalid request ID '\(request)': both numbers must be positive")
    }
    let lookup = Outcome(
      session: SessionID(request.session),
      sequence: SequenceNumber(request.sequence)
    )
    let reply = try await run(.outcome(lookup))
    guard case .outcome(let outcome) = reply else { throw RoostError.unexpectedReply }
    switch outcome {
    case .executed(.failure(let failure)): return .refused(RoostError(failure))
    case .executed(.transaction(let reply))
    where !reply.succeeded && !reply.results.contains(where: \.hasEffect):
      return .refused(RoostError(Failure(.conditionFailed)))
    case .executed(.machine(let reply)) where !reply.isAccepted:
      return .refused(RoostError(.commandFailed, "the state machine rejected the command"))
    case .executed: return .executed
    case .aborted: return .aborted
    case .waiting: return .waiting
    case .discarded: return .forgotten
    }
  }
}

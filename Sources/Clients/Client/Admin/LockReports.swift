import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire

/// A summary of a lock that is in use.
public struct LockSummaryReport: Sendable, Equatable, Codable {
  /// The lock's name.
  public let name: Key
  /// The number of holders.
  public let holders: Int
  /// The number of waiters.
  public let waiters: Int
}

/// The current status of a lock, including its holders and waiters.
public struct LockReport: Sendable, Equatable, Codable {
  /// A request that holds or is waiting for a lock.
  public struct Claim: Sendable, Equatable, Codable {
    /// The ID of the acquire request.
    package let request: ClientRequestID
    /// The fencing token, or `nil` if the request is still waiting.
    public let token: FencingToken?
    /// The time spent holding or waiting for the lock.
    public let age: Duration
    /// The label of the requesting session.
    public let label: String
  }

  /// The current holders, in acquisition order.
  public let holders: [Claim]
  /// The waiters in queue order, truncated to the requested limit.
  public let waiters: [Claim]
  /// The total number of waiters, including any omitted from ``waiters``.
  public let waiterCount: Int
  /// The time until the lock delay ends and the lock can be granted again.
  public let remainingLockDelay: Duration
}

/// Lock administration.
extension Admin {
  /// Returns a page of the locks that are in use, sorted by name.
  ///
  /// - Parameters:
  ///   - name: The lock name to start from.
  ///   - limit: The maximum number of locks to return, up to 250.
  /// - Returns: A summary of each lock.
  /// - Throws: ``RoostError`` if the request fails.
  public func locks(
    from name: Key = "",
    limit: Int = 250
  ) async throws -> [LockSummaryReport] {
    let query = Query.locks(from: name.bytes, limit: UInt32(clamping: limit))
    let reply = try await cluster.send(.query(.linearizable, query))
    guard case .inspection(.locks(let locks)) = reply else { throw RoostError.unexpectedReply }
    return locks.map {
      LockSummaryReport(
        name: Key(bytes: $0.name),
        holders: Int(clamping: $0.holders),
        waiters: Int(clamping: $0.waiters)
      )
    }
  }

  /// Returns the holders and waiters of a lock.
  ///
  /// - Parameters:
  ///   - name: The lock's name.
  ///   - waiters: The maximum number of waiters to include.
  /// - Returns: The lock's current status.
  /// - Throws: ``RoostError`` if the request fails.
  public func lock(_ name: Key, waiters: Int = 100) async throws -> LockReport {
    let query = Query.lock(name.bytes, limit: UInt32(clamping: waiters))
    let reply = try await cluster.send(.query(.linearizable, query))
    guard case .inspection(.lock(let lock)) = reply else { throw RoostError.unexpectedReply }
    return LockReport(lock)
  }

  /// Revokes a lock from its current holders, immediately invalidating their fencing tokens.
  ///
  /// A holder also loses the locks that it acquired in the same request. Those become available
  /// after their lock delay, as if its session had expired.
  ///
  /// - Parameters:
  ///   - name: The name of the lock to release.
  ///   - token: The fencing token of the newest holder to revoke, or `nil` to look it up first.
  /// - Throws: ``RoostError`` if the request fails. The code is `lockNotHeld` if the lock has no
  ///   holder. It is `conditionFailed` if it has only newer ones, which always keep their grants.
  public func forceRelease(_ name: Key, through token: FencingToken? = nil) async throws {
    try await cluster.withDeadline {
      let newest = if let token { token.rawValue } else { try await newestToken(of: name) }
      do {
        _ = try await cluster.run(.forceRelease(name.bytes, newestToken: newest))
      } catch let error as RoostError where error.code == .conditionFailed {
        let message = "lock '\(name)' has a newer holder, whose fencing token is \(error.detail)"
        throw RoostError(.conditionFailed, message, number: error.number, detail: error.detail)
      }
    }
  }

  private func newestToken(of name: Key) async throws -> UInt64 {
    guard case .lock(let lock) = try await cluster.inspect(.lock(name.bytes, limit: 0)) else {
      throw RoostError.unexpectedReply
    }
    return lock.newestToken
  }

  /// Requires all writes under a prefix to be fenced by the given lock.
  ///
  /// - Parameters:
  ///   - prefix: The key prefix to protect.
  ///   - lock: The name of the lock that writers must hold.
  /// - Throws: ``RoostError`` if the request fails.
  public func bind(_ prefix: Key, to lock: Key) async throws {
    _ = try await cluster.run(.bindPrefix(BindPrefix(prefix: prefix.bytes, lock: lock.bytes)))
  }

  /// Removes the fencing requirement from a prefix.
  ///
  /// - Parameter prefix: A prefix previously passed to ``bind(_:to:)``.
  /// - Throws: ``RoostError`` if the request fails.
  public func unbind(_ prefix: Key) async throws {
    _ = try await cluster.run(.unbindPrefix(prefix.bytes))
  }
}

extension LockReport {
  init(_ lock: LockInfo) {
    holders = lock.holders.map { Claim($0) }
    waiters = lock.waiters.map { Claim($0) }
    waiterCount = Int(clamping: lock.waiterCount)
    remainingLockDelay = .milliseconds(Int64(clamping: lock.remainingLockDelay))
  }
}

extension LockReport.Claim {
  init(_ claim: LockRequestInfo) {
    request = ClientRequestID(session: claim.session.rawValue, sequence: claim.sequence.rawValue)
    token = claim.token == 0 ? nil : FencingToken(claim.token)
    age = .milliseconds(Int64(clamping: claim.age))
    label = String(decoding: claim.label, as: UTF8.self)
  }
}

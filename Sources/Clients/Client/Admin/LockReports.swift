import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire

/// A lock in a list.
public struct LockSummaryReport: Sendable, Equatable {
  /// The lock's name.
  public let name: Key
  /// How many hold it.
  public let holders: Int
  /// How many wait for it.
  public let waiters: Int
}

/// A lock with its holders and those who wait.
public struct LockReport: Sendable, Equatable {
  /// A holder or a waiter.
  public struct Claim: Sendable, Equatable {
    /// The session, and its request that asked.
    public let request: RequestID
    /// The token; nil while it waits.
    public let token: UInt64?
    /// How long it has held the lock, or waited.
    public let age: Duration
    /// `exclusive`, `shared` or `permits`.
    public let mode: String
    /// How many permits it took, or how often its owner took it.
    public let depth: Int
    /// The session's label.
    public let label: String
  }

  /// First come first.
  public let holders: [Claim]
  /// In their order; the first ones, if there are many.
  public let waiters: [Claim]
  /// How many wait in all.
  public let waiterCount: Int
  /// How long the lock rests after the end of its last holder.
  public let remainingLockDelay: Duration
}

/// Locks as an operator sees them.
extension Admin {
  /// Locks that are in use, from a name on; 250 at most in one answer.
  public func locks(
    from name: Key = "",
    limit: Int = 250
  ) async throws -> [LockSummaryReport] {
    let query = Query.locks(from: name.bytes, limit: UInt32(clamping: limit))
    let reply = try await cluster.send(.query(.linearizable, query))
    guard case .inspection(.locks(let locks)) = reply else { throw ClientError.unexpectedReply }
    return locks.map {
      LockSummaryReport(
        name: Key(bytes: $0.name),
        holders: Int(clamping: $0.holders),
        waiters: Int(clamping: $0.waiters)
      )
    }
  }

  /// Who holds a lock and who waits for it.
  public func lock(_ name: Key, waiters: Int = 100) async throws -> LockReport {
    let query = Query.lock(name.bytes, limit: UInt32(clamping: waiters))
    let reply = try await cluster.send(.query(.linearizable, query))
    guard case .inspection(.lock(let lock)) = reply else { throw ClientError.unexpectedReply }
    return LockReport(lock)
  }

  /// Takes a lock away from whoever holds it: their tokens are void at once.
  public func forceRelease(_ name: Key) async throws {
    _ = try await cluster.run(.forceRelease(name.bytes))
  }

  /// From now on, keys under a prefix can be written under a grant of that lock alone.
  public func bind(_ prefix: Key, to lock: Key) async throws {
    _ = try await cluster.run(.bindPrefix(BindPrefix(prefix: prefix.bytes, lock: lock.bytes)))
  }

  /// Lets everybody write under a prefix again.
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
  init(_ claim: ClaimInfo) {
    request = RequestID(session: claim.session.rawValue, sequence: claim.sequence.rawValue)
    token = claim.token == 0 ? nil : claim.token
    age = .milliseconds(Int64(clamping: claim.age))
    mode = ["exclusive", "shared", "permits"][min(Int(claim.mode), 2)]
    depth = Int(claim.depth)
    label = String(decoding: claim.label, as: UTF8.self)
  }
}

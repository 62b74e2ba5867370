import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire

/// A lease as the cluster granted it: keys that are attached to it go when it ends.
public struct Lease: Sendable, Hashable {
  /// Its number; none is given twice.
  public let id: UInt64
  /// How long it lives without a renewal.
  public let lifetime: Duration
}

/// A lease, seen from outside.
public struct LeaseReport: Sendable, Equatable {
  /// The lease.
  public let lease: Lease
  /// How long it will live if nobody renews it.
  public let remaining: Duration
  /// The session that asked for it; nil: none.
  public let owner: UInt64?
  /// How many keys go with it.
  public let keyCount: Int

  init(_ info: LeaseInfo) {
    lease = Lease(id: info.id, lifetime: .milliseconds(Int64(clamping: info.ttl)))
    remaining = .milliseconds(Int64(clamping: info.remaining))
    owner = info.owner == .zero ? nil : info.owner.rawValue
    keyCount = Int(clamping: info.keyCount)
  }
}

/// Leases by hand. Most keys need none: see ``Expiration``.
extension Admin {
  /// Asks for a lease, of 100 ms to 366 days.
  ///
  /// Keys are written with ``Expiration/lease(_:)`` and go when it ends.
  public func grantLease(_ lifetime: Duration) async throws -> Lease {
    let reply = try await cluster.run(.grantLease(ttl: lifetime.wholeMilliseconds))
    guard case .leaseGranted(let id, let ttl) = reply else { throw ClientError.unexpectedReply }
    return Lease(id: id, lifetime: .milliseconds(Int64(clamping: ttl)))
  }

  /// Asks for a lease under an id of one's own, which no other lease may have.
  ///
  /// It is for those who copy leases from elsewhere. A taken id fails with the code `conditionFailed`.
  public func grantLease(_ id: UInt64, _ lifetime: Duration) async throws -> Lease {
    guard id != 0 else { throw ClientError(.invalid, "the id of a lease is not 0") }
    let ttl = lifetime.wholeMilliseconds
    let reply = try await cluster.run(.grantNamedLease(id: id, ttl: ttl))
    guard case .leaseGranted(let id, let ttl) = reply else { throw ClientError.unexpectedReply }
    return Lease(id: id, lifetime: .milliseconds(Int64(clamping: ttl)))
  }

  /// Lets leases live their lifetimes from now on; answers for each whether it still does.
  @discardableResult
  public func renew(_ leases: [UInt64]) async throws -> [Bool] {
    var lives: [Bool] = []
    for start in stride(from: 0, to: leases.count, by: CommandLimits.maxLeasesPerRenewal) {
      let end = min(start + CommandLimits.maxLeasesPerRenewal, leases.count)
      let reply = try await cluster.run(.renewLeases(Array(leases[start..<end])))
      guard case .renewed(let renewed) = reply else { throw ClientError.unexpectedReply }
      lives += renewed
    }
    return lives
  }

  /// Ends a lease, and removes its keys.
  public func revoke(_ lease: UInt64) async throws {
    _ = try await cluster.run(.revokeLease(lease))
  }

  /// Renews a lease from now on, whatever else this client does, until ``stopKeepAlive(_:)`` or its end.
  public func keepAlive(_ lease: Lease) async {
    await cluster.engine.keepAlive(lease.id, ttl: lease.lifetime)
  }

  /// Lets a kept lease go its way.
  public func stopKeepAlive(_ lease: Lease) async { await cluster.engine.stopKeepAlive(lease.id) }

  /// Waits until a kept lease has ended all the same: true; false if the waiting task is cancelled or the client closed first.
  public func end(of lease: Lease) async -> Bool {
    await cluster.engine.waitForExpiration(ofLease: lease.id)
  }

  /// Leases that live, by number, from behind one on; 250 at most in one answer, none behind the last.
  public func leases(
    after id: UInt64 = 0,
    limit: Int = 250
  ) async throws -> [LeaseReport] {
    let query = Query.leases(after: id, limit: UInt32(clamping: limit))
    let reply = try await cluster.send(.query(.linearizable, query))
    guard case .inspection(.leases(let leases)) = reply else { throw ClientError.unexpectedReply }
    return leases.map { LeaseReport($0) }
  }

  /// One lease with the first of its keys; nil if it has ended.
  public func lease(
    _ id: UInt64,
    keys limit: Int = 100
  ) async throws -> (report: LeaseReport, keys: [Key])? {
    do {
      let query = Query.lease(id, limit: UInt32(clamping: limit))
      let reply = try await cluster.send(.query(.linearizable, query))
      guard case .inspection(.lease(let info, let keys)) = reply else {
        throw ClientError.unexpectedReply
      }
      return (LeaseReport(info), keys.map { Key(bytes: $0) })
    } catch let error as ClientError where error.code == .leaseNotFound {
      return nil
    }
  }
}

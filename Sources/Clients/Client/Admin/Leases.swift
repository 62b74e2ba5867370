import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire

/// A lease granted by the cluster.
///
/// Keys attached to a lease are deleted when it expires or is revoked.
public struct Lease: Sendable, Hashable {
  /// The lease ID.
  ///
  /// The cluster never generates the same ID twice.
  public let id: UInt64
  /// The lease's time to live (TTL).
  public let lifetime: Duration
}

/// The current status of a lease.
public struct LeaseReport: Sendable, Equatable {
  /// The lease that this report describes.
  public let lease: Lease
  /// The time until the lease expires unless it is renewed.
  public let remaining: Duration
  /// The ID of the session that created the lease, or `nil` if it was created without a session.
  public let owner: UInt64?
  /// The number of keys attached to the lease.
  public let keyCount: Int

  init(_ info: LeaseInfo) {
    lease = Lease(id: info.id, lifetime: .milliseconds(Int64(clamping: info.ttl)))
    remaining = .milliseconds(Int64(clamping: info.remaining))
    owner = info.owner == .zero ? nil : info.owner.rawValue
    keyCount = Int(clamping: info.keyCount)
  }
}

/// Manual lease management.
///
/// Most keys don't need an explicit lease. See ``Expiration`` for alternatives.
extension Admin {
  /// Creates a lease.
  ///
  /// Attach keys by writing them with ``Expiration/lease(_:)``. They are deleted when the lease
  /// expires or is revoked.
  ///
  /// - Parameter lifetime: The TTL, between 100 milliseconds and 366 days.
  /// - Returns: The new lease.
  /// - Throws: ``ClientError`` if the request fails.
  public func grantLease(_ lifetime: Duration) async throws -> Lease {
    let reply = try await cluster.run(.grantLease(ttl: lifetime.wholeMilliseconds))
    guard case .leaseGranted(let id, let ttl) = reply else { throw ClientError.unexpectedReply }
    return Lease(id: id, lifetime: .milliseconds(Int64(clamping: ttl)))
  }

  /// Creates a lease with the given ID.
  ///
  /// Use this method to import leases from another system.
  ///
  /// - Parameters:
  ///   - id: A nonzero ID that no other lease uses.
  ///   - lifetime: The TTL, between 100 milliseconds and 366 days.
  /// - Returns: The new lease.
  /// - Throws: ``ClientError`` if the request fails. The code is `conditionFailed` if the ID is in
  ///   use.
  public func grantLease(_ id: UInt64, _ lifetime: Duration) async throws -> Lease {
    guard id != 0 else { throw ClientError(.invalid, "lease ID must not be 0") }
    let ttl = lifetime.wholeMilliseconds
    let reply = try await cluster.run(.grantNamedLease(id: id, ttl: ttl))
    guard case .leaseGranted(let id, let ttl) = reply else { throw ClientError.unexpectedReply }
    return Lease(id: id, lifetime: .milliseconds(Int64(clamping: ttl)))
  }

  /// Resets each of the given leases to its full TTL.
  ///
  /// - Parameter leases: The IDs of the leases to renew.
  /// - Returns: For each lease, `true` if it was renewed or `false` if it no longer exists.
  /// - Throws: ``ClientError`` if the request fails.
  @discardableResult
  public func renew(_ leases: [UInt64]) async throws -> [Bool] {
    var results: [Bool] = []
    for start in stride(from: 0, to: leases.count, by: CommandLimits.maxLeasesPerRenewal) {
      let end = min(start + CommandLimits.maxLeasesPerRenewal, leases.count)
      let reply = try await cluster.run(.renewLeases(Array(leases[start..<end])))
      guard case .renewed(let renewed) = reply else { throw ClientError.unexpectedReply }
      results += renewed
    }
    return results
  }

  /// Revokes a lease and deletes its keys in one revision.
  ///
  /// - Parameter lease: The ID of the lease to revoke.
  /// - Throws: ``ClientError`` if the request fails.
  public func revoke(_ lease: UInt64) async throws {
    _ = try await cluster.run(.revokeLease(lease))
  }

  /// Starts renewing a lease in the background.
  ///
  /// Renewal continues until you call ``stopKeepAlive(_:)``, the lease expires or is revoked, or
  /// the client is closed.
  ///
  /// - Parameter lease: The lease to keep alive.
  public func keepAlive(_ lease: Lease) async {
    await cluster.engine.keepAlive(lease.id, ttl: lease.lifetime)
  }

  /// Stops renewing a lease, allowing it to expire.
  ///
  /// - Parameter lease: A lease previously passed to ``keepAlive(_:)``.
  public func stopKeepAlive(_ lease: Lease) async { await cluster.engine.stopKeepAlive(lease.id) }

  /// Waits until a lease that is being kept alive expires or is revoked.
  ///
  /// - Parameter lease: A lease previously passed to ``keepAlive(_:)``.
  /// - Returns: `true` if the lease expired or was revoked, or `false` if it isn't being kept
  ///   alive, the task is canceled, or the client is closed.
  public func waitForExpiration(of lease: Lease) async -> Bool {
    await cluster.engine.waitForExpiration(ofLease: lease.id)
  }

  /// Returns a page of active leases, sorted by ID.
  ///
  /// - Parameters:
  ///   - id: The last ID of the previous page, or 0 for the first page.
  ///   - limit: The maximum number of leases to return, up to 250.
  /// - Returns: The leases, or an empty array if there are no more.
  /// - Throws: ``ClientError`` if the request fails.
  public func leases(
    after id: UInt64 = 0,
    limit: Int = 250
  ) async throws -> [LeaseReport] {
    let query = Query.leases(after: id, limit: UInt32(clamping: limit))
    let reply = try await cluster.send(.query(.linearizable, query))
    guard case .inspection(.leases(let leases)) = reply else { throw ClientError.unexpectedReply }
    return leases.map { LeaseReport($0) }
  }

  /// Returns the status of a lease and the keys attached to it.
  ///
  /// - Parameters:
  ///   - id: The lease ID.
  ///   - limit: The maximum number of keys to return.
  /// - Returns: The status and keys, or `nil` if the lease doesn't exist.
  /// - Throws: ``ClientError`` if the request fails.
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

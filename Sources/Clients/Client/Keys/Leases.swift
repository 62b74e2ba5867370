import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire

/// A lease granted by the cluster.
///
/// Keys attached to a lease are deleted when it expires or is revoked.
public struct Lease: Sendable, Hashable, Codable {
  /// The lease ID.
  public let id: LeaseID
  /// The lease's time to live (TTL).
  public let lifetime: Duration
  /// The time until the lease expires unless it is renewed, as of the call that returned it.
  public let remaining: Duration

  init(id: UInt64, ttl: UInt64, remaining: UInt64) {
    self.id = LeaseID(id)
    lifetime = .milliseconds(Int64(clamping: ttl))
    self.remaining = .milliseconds(Int64(clamping: remaining))
  }
}

/// The operations on leases, which let several keys expire together.
///
/// Most keys don't need an explicit lease. See ``Expiration`` for alternatives.
public struct Leases: Sendable {
  let cluster: ClusterClient

  /// Creates a lease, to which you attach keys by writing them with ``Expiration/lease(_:)``.
  ///
  /// - Parameter lifetime: The TTL, between 100 milliseconds and 366 days.
  /// - Returns: The new lease.
  /// - Throws: ``RoostError`` if the request fails.
  public func grant(for lifetime: Duration) async throws -> Lease {
    let reply = try await cluster.run(.grantLease(ttl: lifetime.wholeMilliseconds))
    guard case .leaseGranted(let id, let ttl) = reply else { throw RoostError.unexpectedReply }
    return Lease(id: id, ttl: ttl, remaining: ttl)
  }

  /// Returns the lease with the given ID, or `nil` if it doesn't exist.
  public func get(_ id: LeaseID) async throws -> Lease? {
    do {
      guard case .lease(let info, _) = try await cluster.inspect(.lease(id.rawValue, limit: 0))
      else {
        throw RoostError.unexpectedReply
      }
      return Lease(id: info.id, ttl: info.ttl, remaining: info.remaining)
    } catch let error as RoostError where error.code == .leaseNotFound {
      return nil
    }
  }

  /// Resets each of the given leases to its full TTL.
  ///
  /// - Parameter leases: The IDs of the leases to renew.
  /// - Returns: For each lease, `true` if it was renewed or `false` if it no longer exists.
  /// - Throws: ``RoostError`` if the request fails.
  @discardableResult
  public func renew(_ leases: [LeaseID]) async throws -> [Bool] {
    try await cluster.withDeadline {
      var results: [Bool] = []
      for start in stride(from: 0, to: leases.count, by: CommandLimits.maxLeasesPerRenewal) {
        let batch = leases[start...].prefix(CommandLimits.maxLeasesPerRenewal)
        let reply = try await cluster.run(.renewLeases(batch.map(\.rawValue)))
        guard case .renewed(let renewed) = reply else { throw RoostError.unexpectedReply }
        results += renewed
      }
      return results
    }
  }

  /// Keeps renewing a lease from the client's thread, and ends only by throwing.
  ///
  /// Failed renewals are retried. If the cluster rejects them, ``ClientHooks/event`` says why. A
  /// lease can outlast an outage, so its loss is reported only once the cluster is reachable.
  ///
  /// - Parameter lease: The lease to keep alive.
  /// - Throws: ``RoostError`` with the code `leaseNotFound` once the lease has expired or been
  ///   revoked. After `CancellationError` or the code `closed`, the lease is left to expire.
  public func keepAlive(_ lease: Lease) async throws {
    let didEnd = await cluster.engine.keepAlive(lease.id.rawValue, ttl: lease.lifetime)
    try Task.checkCancellation()
    throw didEnd ? RoostError(Failure(.leaseNotFound)) : cluster.closedError()
  }

  /// Revokes a lease and deletes its keys in one revision.
  public func revoke(_ id: LeaseID) async throws {
    _ = try await cluster.run(.revokeLease(id.rawValue))
  }
}

extension ClusterClient {
  /// The operations on the cluster's leases.
  public var leases: Leases { Leases(cluster: self) }
}

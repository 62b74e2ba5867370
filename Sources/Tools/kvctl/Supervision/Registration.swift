import RoostBase
import RoostCLI
import RoostClient
import RoostWire

/// Implements `kvctl put -- COMMAND`, which keeps a key on a lease while the command runs.
///
/// The key is deleted only through the lease, from which any other client's put detaches it.
struct Registration {
  let key: [UInt8]
  let value: [UInt8]
  let flags: WriteFlags
  let ttl: Duration

  func run(_ command: [[UInt8]], _ target: Target) async throws -> Report {
    let environment = try target.childEnvironment()
    let cluster = try ClusterClient(target.configuration)
    let lease = try await cluster.leases.grant(for: ttl).id
    return try await withCancellationOnSignal {
      try SignalRelay.start()
      var options = flags.options
      options.expiration = .lease(lease)
      var renewal: Task<LeaseID, Never>?
      let result: Result<Int32, any Error>
      do {
        _ = try await flags.write(key, to: target) { try await $0.put(key, value, options) }
        renewal = Task { await maintain(lease, cluster) }
        // If kvctl is killed, the command must be gone before the key expires.
        let grace = min(ttl / 2, Watchdog.defaultGracePeriod)
        result = .success(try await Watchdog.run(command, as: .service, environment, grace: grace))
      } catch {
        result = Signals.termination.map { .success(128 + $0) } ?? .failure(error)
      }
      renewal?.cancel()
      let lastLease = await renewal?.value ?? lease
      // A new task isn't affected by the signal's cancellation.
      do { try await Task { try await cluster.leases.revoke(lastLease) }.value } catch {
        Output.note("warning: leaving \(Escaping.field(key)) to expire: \(error)")
      }
      return Report(exitCode: try result.get())
    }
  }

  /// Renews the lease and recreates a missing key until canceled, and returns the last lease.
  private func maintain(_ firstLease: LeaseID, _ cluster: ClusterClient) async -> LeaseID {
    var lease = firstLease
    while !Task.isCancelled {
      try? await Task.sleep(for: min(ttl / 4, .seconds(5)))
      try? await retrying {
        if try await cluster.leases.renew([lease]) == [false] {
          lease = try await cluster.leases.grant(for: ttl).id
        }
        guard try await cluster.get(key) == nil else { return }
        var options = flags.options
        options.condition = .absent
        options.expiration = .lease(lease)
        _ = try await cluster.put(key, value, options)
        Output.note("\(Escaping.field(key)) was missing and has been written again")
      }
    }
    return lease
  }
}

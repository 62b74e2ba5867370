import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
import RoostReports

/// Acquires locks for `kvctl lock`, reporting progress during contention and outages.
struct LockWaitReporter {
  /// The delay before the first progress message.
  private static let noticeDelay = Duration.milliseconds(600)

  let cluster: ClusterClient
  let names: [Key]

  /// Acquires the locks, or returns `nil` if they are still busy after `timeout`.
  ///
  /// Throws immediately if the cluster is unreachable at the start. Later outages are retried until
  /// the timeout, if any, because the command may be running unattended by then.
  func acquire(_ locks: [LockTarget], _ timeout: Duration?) async throws -> Grant? {
    let clock = ContinuousClock()
    let start = clock.now
    _ = try await cluster.admin.lock(names[0], waiters: 1)
    let progressTask = timeout == .zero ? nil : Task { await reportHolders(since: start) }
    defer { progressTask?.cancel() }
    var remaining: Duration? { timeout.map { max(.zero, $0 - (clock.now - start)) } }
    while true {
      do {
        let grant = try await cluster.acquire(locks, timeout: remaining)
        if let grant, await cluster.validityDeadline(grant) == nil {
          // The grant was delayed by an outage and may already have expired and passed to the next
          // waiter. Slow renewals have the same effect.
          _ = try await cluster.release(grant)
          let fix = "the TTL must exceed three round trips to the cluster"
          throw RoostError(.timedOut, "the lock was granted, but not renewed in time; \(fix)")
        }
        let elapsed = clock.now - start
        if let grant, elapsed > Self.noticeDelay {
          progressTask?.cancel()
          Output.note("locked after \(elapsed.displayText), fencing token \(grant.token)")
        }
        return grant
      } catch let error as RoostError where error.isTransient && remaining != .zero {
        try await Task.sleep(for: .milliseconds(200))
      }
    }
  }

  /// Reports the current lock holder until the task is canceled.
  ///
  /// On a terminal, the status line is updated every second. Otherwise, a line is printed whenever
  /// the holder changes.
  private func reportHolders(since start: ContinuousClock.Instant) async {
    let line = ProgressLine()
    defer { line.clear() }
    var lastSummary: String?
    try? await Task.sleep(for: Self.noticeDelay)
    while !Task.isCancelled {
      let elapsed = ContinuousClock.now - start
      if let (summary, detail) = await describeHolder() {
        if line.isVisible {
          line.show("waiting for \(elapsed.displayText): \(summary)\(detail)")
        } else if summary != lastSummary {
          Output.note("waiting for \(summary)")
        }
        lastSummary = summary
      } else if line.isVisible {
        line.show("waiting for \(elapsed.displayText): no response from the cluster")
      }
      try? await Task.sleep(for: .seconds(1))
    }
  }

  /// Describes the holder of the first busy lock, its hold time, and this client's queue position.
  private func describeHolder() async -> (summary: String, detail: String)? {
    for name in names {
      guard let lock = try? await cluster.admin.lock(name) else { return nil }
      let session = cluster.session()
      // This client can be the holder already if the reply to its request is slow.
      guard let holder = lock.holders.first(where: { $0.request.session != session }) else {
        continue
      }
      let waitersAhead = lock.waiters.prefix { $0.request.session != session }.count
      let queuePosition =
        waitersAhead == 0
        ? "" : "; \(waitersAhead) \(waitersAhead == 1 ? "waiter" : "waiters") ahead"
      // The labels of other users' clients are hidden.
      let label = holder.label.isEmpty ? "another client" : Escaping.field(Array(holder.label.utf8))
      return ("\(label), which holds \(name)", " for \(holder.age.displayText)\(queuePosition)")
    }
    return nil
  }
}

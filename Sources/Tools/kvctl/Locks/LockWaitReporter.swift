import RoostCLI
import RoostClient
import RoostPlatform
import RoostReports

/// The wait of `kvctl lock`: for others that hold the lock, and for the cluster while it can't be asked.
struct LockWaitReporter {
  /// After how long somebody at a terminal wants to know what is going on.
  private static let noticeDelay = Duration.milliseconds(600)

  private let cluster: Cluster
  private let names: [Key]

  init(_ cluster: Cluster, _ names: [Key]) {
    self.cluster = cluster
    self.names = names
  }

  /// Takes the locks; nil if others held them until `patience` was over.
  ///
  /// A cluster that can't be asked at the beginning is told at once. An outage that comes later is waited for, however long it
  /// takes: by then nobody may be watching.
  func acquire(_ wants: [Lock], _ timeout: Duration?) async throws -> Grant? {
    let clock = ContinuousClock()
    let start = clock.now
    _ = try await cluster.admin.lock(names[0], waiters: 1)
    let telling = timeout == .zero ? nil : Task { await reportHolders(since: start) }
    defer { telling?.cancel() }
    while true {
      let rest = timeout.map { max(.zero, $0 - (clock.now - start)) }
      do {
        let grant = try await cluster.acquire(wants, timeout: rest)
        if let grant, await cluster.validityDeadline(grant) == nil {
          // It came at the end of an outage, in which it may have been lost again: whoever waits next may have it.
          _ = try await cluster.release(grant)
          try await Task.sleep(for: .milliseconds(50))
          continue
        }
        let waited = clock.now - start
        if let grant, waited > Self.noticeDelay {
          telling?.cancel()
          Diagnostic.note(
            "locked after \(waited.displayText), token \(HumanFormat.count(grant.token))"
          )
        }
        return grant
      } catch let error as ClientError where error.isTransient && rest != .zero {
        try await Task.sleep(for: .milliseconds(200))
      }
    }
  }

  /// Says whom the lock is awaited from, once a second on a terminal, else when it changes.
  private func reportHolders(since start: ContinuousClock.Instant) async {
    let line = ProgressLine()
    defer { line.clear() }
    var last: String?
    try? await Task.sleep(for: Self.noticeDelay)
    while !Task.isCancelled {
      let waited = ContinuousClock.now - start
      if let (who, rest) = await holder() {
        if line.isVisible {
          line.show("waiting for \(waited.displayText): \(who)\(rest)")
        } else if who != last {
          Process.printError("waiting for \(who)")
        }
        last = who
      } else if line.isVisible {
        line.show("waiting for \(waited.displayText): the cluster does not answer")
      }
      try? await Task.sleep(for: .seconds(1))
    }
  }

  /// Who holds the first lock that is not free, and what else there is to say.
  private func holder() async -> (who: String, rest: String)? {
    for name in names {
      guard let lock = try? await cluster.admin.lock(name) else { return nil }
      guard let holder = lock.holders.first else { continue }
      let own = await cluster.session()
      let ahead = lock.waiters.prefix { $0.request.session != own }.count
      let order = ahead == 0 ? "" : "; \(ahead) \(ahead == 1 ? "goes" : "go") before you"
      return (
        "\(Escaping.field(Array(holder.label.utf8))), which holds \(name)",
        " for \(holder.age.displayText)\(order)"
      )
    }
    return nil
  }
}

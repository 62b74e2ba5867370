public import RoostClient

extension TestCluster {
  /// A failure that can be injected into a member.
  @nonexhaustive
  public enum Fault: Sendable, Hashable, CaseIterable {
    /// The process is killed and later restarted.
    case crash
    /// The machine loses power, along with any unsynced writes.
    case powerLoss
    /// The process is suspended and later resumed with its state intact.
    case freeze
    /// The member is partitioned from the other members but remains reachable by clients.
    case isolation
    /// The disk stops completing operations.
    case diskStall
  }

  /// A failure that can be injected into a client.
  @nonexhaustive
  public enum ClientFault: Sendable, Hashable, CaseIterable {
    /// The client's connections break, and it can't open new ones.
    ///
    /// The client keeps running, so it cancels the work under its locks before they expire.
    case disconnect
    /// The client is suspended with its connections open, as in a long pause of its process.
    ///
    /// It neither renews its session nor notices that its locks expire, and all calls wait until
    /// it resumes. Your own tasks keep running until they call it, so use this fault to test
    /// fencing.
    case freeze
    /// The client stops permanently without closing its session, as if its process had crashed.
    ///
    /// The work under its locks is canceled and all calls fail. The cluster keeps its locks and
    /// keys until the session expires. The fault's duration is ignored.
    case kill
    /// The client is disconnected until the cluster has expired its session.
    ///
    /// Injecting this fault fast-forwards to the expiry, which takes up to one session lifetime.
    /// The client then stays disconnected for the fault's duration.
    case sessionExpiry
  }

  /// A member of the cluster.
  @nonexhaustive
  public enum Member: Sendable, Hashable {
    /// The current leader.
    case leader
    /// The member with the lowest ID that isn't the current leader.
    case follower
    /// The member with the given ID, starting at 1.
    case number(Int)
  }

  /// Injects a fault into a member.
  ///
  /// If the member doesn't exist, the test ends with a `RoostError`.
  ///
  /// - Parameters:
  ///   - fault: The fault to inject.
  ///   - member: The target. If this is `.leader` and there is no leader, the call has no effect.
  ///   - duration: The duration of the fault.
  public func inject(_ fault: Fault, into member: Member, for duration: Duration) async {
    do {
      guard let index = try await index(of: member) else { return }
      await driver.inject(fault, into: index, for: duration)
    } catch {
      driver.clients.fail(with: error)
    }
  }

  /// Injects a fault into a client.
  ///
  /// If the client belongs to another cluster, or if the fault is `.sessionExpiry` and the cluster
  /// can't expire the session because it has no quorum, the test ends with a `RoostError`.
  ///
  /// - Parameters:
  ///   - fault: The fault to inject.
  ///   - client: The target, which is ``cluster`` or a client that this test cluster created.
  ///   - duration: The duration of the fault.
  public func inject(
    _ fault: ClientFault,
    into client: ClusterClient,
    for duration: Duration = .zero
  ) async {
    guard let host = driver.clients.host(of: client) else {
      let message = "cannot inject \(fault): the client was not created by this test cluster"
      return driver.clients.fail(with: RoostError(.invalid, message))
    }
    switch fault {
    case .disconnect:
      host.disconnect()
      host.reconnect(after: duration)
    case .freeze: host.loop.suspend(until: driver.scheduler.time(after: duration))
    case .kill:
      host.disconnect()
      host.loop.resume()
      await client.abort()
    case .sessionExpiry:
      host.disconnect()
      defer { host.reconnect(after: duration) }
      guard let session = host.session else { return }
      do {
        try await wait(for: "session \(session) to expire", extraTime: host.lifetime) {
          await !driver.isOpen(session: session)
        }
      } catch {
        driver.clients.fail(with: error)
      }
    }
  }

  /// Restores a cluster that has no users and no state machine from a new backup, in no time.
  package func restoreFromBackup() async {
    guard await !driver.restore() else { return }
    driver.clients.fail(with: RoostError(.unreachable, "the test cluster could not be restored"))
  }

  /// Fast-forwards until a condition holds, which a cluster without a quorum may never reach.
  func wait(
    for event: String,
    extraTime: Duration = .zero,
    until condition: () async -> Bool
  ) async throws {
    let timeout = extraTime + .seconds(60)
    let deadline = clock.now.advanced(by: timeout)
    while await !condition() {
      if let failure = driver.clients.failure { throw failure }
      guard clock.now < deadline else {
        let message = "timed out after \(timeout) waiting for \(event); is a fault still active?"
        throw RoostError(.timedOut, message)
      }
      await advance(by: .milliseconds(20))
    }
  }

  /// Returns a member's zero-based index, waiting for an election if necessary.
  func requireIndex(of member: Member) async throws -> Int {
    while true {
      if let index = try await index(of: member) { return index }
      try await wait(for: "a leader") { await leader() != nil }
    }
  }

  /// Returns a member's zero-based index, or `nil` if it is the leader and there is none.
  private func index(of member: Member) async throws -> Int? {
    let ids = 1...driver.memberCount
    switch member {
    case .leader: return await leader().map { $0 - 1 }
    case .follower:
      let leader = await leader()
      guard let id = ids.first(where: { $0 != leader }) else {
        throw RoostError(.invalid, "a cluster of one member has no follower")
      }
      return id - 1
    case .number(let id):
      guard ids.contains(id) else {
        throw RoostError(.invalid, "invalid member ID \(id): expected 1 to \(ids.upperBound)")
      }
      return id - 1
    }
  }
}

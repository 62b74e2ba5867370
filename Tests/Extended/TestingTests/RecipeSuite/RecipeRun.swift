import RoostRecipes
import RoostTesting
import Synchronization
import Testing

/// One run of a ``RecipeCase`` in one scenario.
///
/// The run is fast-forwarded, so cases must sleep on ``clock`` and never call `Task.sleep`.
final class RecipeRun: Sendable {
  static let sessionLifetime = Duration.seconds(4)
  /// The time from the start of the participants until the disruption.
  static let disruptionDelay = Duration.milliseconds(300)
  /// The virtual time after which a run counts as hung.
  private static let timeLimit = Duration.seconds(90)

  private static let permissions: [TestCluster.Permission] = [.write(""), .lock("")]

  let scenario: RecipeScenario
  /// The test clusters, of which there is one unless the case asks for more.
  let tests: [TestCluster]
  private let clients = Mutex<[(test: TestCluster, client: ClusterClient)]>([])
  private let totalCalls = Atomic(0)
  private let hasDisrupted = Atomic(false)

  private init(_ scenario: RecipeScenario, _ tests: [TestCluster]) {
    self.scenario = scenario
    self.tests = tests
  }

  var clock: ClientClock { tests[0].clock }
  /// A client that is never disrupted, for setting up and checking results.
  var cluster: ClusterClient { tests[0].cluster }
  /// A client of each test cluster that is never disrupted.
  var clusters: [ClusterClient] { tests.map(\.cluster) }
  /// The number of calls that all participants have started so far.
  var callCount: Int { totalCalls.load(ordering: .relaxed) }

  // MARK: Participants

  /// Runs `body` concurrently for `count` participants, which start 10 ms apart.
  ///
  /// The first call of a run injects the scenario's disruption after ``disruptionDelay``. It hits
  /// the first two participants (only the first if there are fewer than four), so that typically
  /// one is working and one is waiting. These victims may fail with `CancellationError` or
  /// `RoostError`. Any other failure is recorded as an issue.
  ///
  /// With `restartingVictims`, a victim that failed runs `body` again. The method returns the
  /// participants after all of them have finished.
  @discardableResult
  func participants(
    _ count: Int,
    restartingVictims: Bool = false,
    _ body: @escaping @Sendable (RecipeParticipant) async throws -> Void
  ) async throws -> [RecipeParticipant] {
    let isFirstCall = !hasDisrupted.exchange(true, ordering: .relaxed)
    let disruption = isFirstCall ? scenario.disruption : .contention
    let teams = try await makeTeams(count, disruption)
    let participants = teams.flatMap(\.self)
    await withTaskGroup { group in
      for team in teams {
        group.addTask {
          await self.run(team, body)
          guard restartingVictims else { return }
          let failed = team.filter { $0.isVictim && $0.error != nil }
          if !failed.isEmpty,
            [.close, .permissionLoss, .outageWithCancellation].contains(disruption)
          {
            // Start over as a new process would, once the old one's session has expired.
            if disruption != .close {
              try? await self.clock.sleep(for: Self.sessionLifetime + .seconds(1))
            }
            let clusters = (try? await self.makeClients(isVictim: false)) ?? []
            for participant in failed { participant.clusters = clusters }
          }
          await self.run(failed, body)
        }
      }
      await inject(disruption, into: participants)
    }
    for participant in participants {
      guard let error = participant.error else { continue }
      let isExpected = error is CancellationError || error is RoostError
      if participant.isVictim, isExpected, !restartingVictims { continue }
      Issue.record(error, "participant \(participant.index) failed")
    }
    return participants
  }

  /// Divides the participants into teams, each of which shares its clients and its election.
  private func makeTeams(
    _ count: Int,
    _ disruption: RecipeScenario.Disruption
  ) async throws -> [[RecipeParticipant]] {
    let targetCount = count < 4 ? 1 : 2
    let ranges =
      scenario.isInsideElection
      ? [0..<targetCount, targetCount..<count] : (0..<count).map { $0..<$0 + 1 }
    let victimCount =
      switch disruption {
      case .contention, .leaderLoss: 0
      case .restore: count
      default: targetCount
      }
    let stopTime: Duration = disruption == .close ? .milliseconds(300) : .zero
    var teams: [[RecipeParticipant]] = []
    for range in ranges where !range.isEmpty {
      let isVictim = range.lowerBound < victimCount
      let clusters = try await makeClients(isVictim: isVictim)
      teams.append(
        range.map {
          RecipeParticipant($0, clusters: clusters, isVictim: isVictim, stopTime: stopTime)
        }
      )
    }
    return teams
  }

  /// Returns a new client of each test cluster.
  private func makeClients(isVictim: Bool) async throws -> [ClusterClient] {
    var configuration = ClientConfiguration()
    configuration.sessionLifetime = Self.sessionLifetime
    configuration.hooks.call = { [weak self] _ in
      // Calls that the enclosing election makes belong to no participant.
      if let participant = RecipeParticipant.current {
        participant.countCall()
        self?.totalCalls.add(1, ordering: .relaxed)
      }
      return { _ in }
    }
    var clusters: [ClusterClient] = []
    for test in tests {
      let client =
        isVictim && scenario.disruption == .permissionLoss
        ? try await test.client(configuration, user: "victim", permissions: Self.permissions)
        : try test.client(configuration)
      clients.withLock { $0.append((test, client)) }
      clusters.append(client)
    }
    return clusters
  }

  /// Runs `body` once for each member of a team.
  private func run(
    _ team: [RecipeParticipant],
    _ body: @escaping @Sendable (RecipeParticipant) async throws -> Void
  ) async {
    guard let first = team.first else { return }
    guard scenario.isInsideElection else { return await first.run(body) }
    let hasLed = Mutex(false)
    do {
      try await Election<Int>("team \(first.index)", in: first.cluster).lead(as: 0) { _ in
        // If leadership was lost, this is the next term, and the participants have already failed.
        guard !hasLed.withLock({ exchange(&$0, with: true) }) else { return }
        await withTaskGroup { group in
          for participant in team { group.addTask { await participant.run(body) } }
        }
      }
    } catch {
      if first.isVictim, scenario.disruption == .close, (error as? RoostError)?.code == .closed {
        return
      }
      Issue.record(error, "the enclosing election failed")
    }
  }

  private func inject(
    _ disruption: RecipeScenario.Disruption,
    into participants: [RecipeParticipant]
  ) async {
    guard disruption != .contention else { return }
    try? await clock.sleep(for: Self.disruptionDelay)
    let victims = participants.filter(\.isVictim)
    let isAnyRunning = (victims.isEmpty ? participants : victims).contains(where: \.isRunning)
    #expect(isAnyRunning, "the participants finished before the disruption; call `work()`")
    let targets = clients.withLock { $0 }.filter { _, client in
      victims.contains { $0.clusters.contains { $0 === client } }
    }
    switch disruption {
    case .contention: break
    case .cancellation: for victim in victims { victim.cancel() }
    case .leaderLoss: await tests[0].inject(.crash, into: .leader, for: .seconds(1000))
    case .restore:
      await tests[0].restoreFromBackup()
      // The restored locks stay reserved for as long as their sessions could have lived.
      try? await clock.sleep(for: Self.sessionLifetime + .seconds(1))
    case .sessionExpiry, .close:
      await withTaskGroup { group in
        for (test, client) in targets {
          group.addTask {
            if disruption == .close { return await client.close() }
            await test.inject(.sessionExpiry, into: client)
          }
        }
      }
    case .permissionLoss:
      for permissions in [[], Self.permissions] {
        await #expect(throws: Never.self) {
          for test in tests { _ = try await test.client(user: "victim", permissions: permissions) }
        }
        try? await clock.sleep(for: .seconds(1))
      }
    case .outageWithCancellation:
      for (test, client) in targets {
        await test.inject(.disconnect, into: client, for: .seconds(12))
      }
      for victim in victims { victim.cancel() }
      try? await clock.sleep(for: .seconds(1))
      #expect(!victims.contains { $0.isRunning }, "a canceled call must return promptly")
      try? await clock.sleep(for: .seconds(12))
    }
  }

  // MARK: Cost

  /// Checks that undisrupted participants made at most `limit` calls on average.
  ///
  /// The check applies only under plain contention, because disruptions cause retries.
  func expectCalls(
    atMost limit: Int,
    per participants: [RecipeParticipant],
    sourceLocation: SourceLocation = #_sourceLocation
  ) {
    guard scenario.disruption == .contention else { return }
    let calls = participants.map(\.callCount)
    #expect(
      calls.reduce(0, +) <= limit * calls.count,
      "calls per participant: \(calls)",
      sourceLocation: sourceLocation
    )
  }

  /// Checks that the participants, which must all be waiting, start no calls for `duration`.
  ///
  /// Call this concurrently with the participants, or from one of them. Session renewals don't
  /// count as calls.
  func expectIdle(
    for duration: Duration = .seconds(2),
    allowing limit: Int = 0,
    sourceLocation: SourceLocation = #_sourceLocation
  ) async throws {
    let countBefore = callCount
    try await clock.sleep(for: duration)
    let idleCalls = callCount - countBefore
    #expect(idleCalls <= limit, "participants poll while idle", sourceLocation: sourceLocation)
  }

  // MARK: Running a case

  /// Starts the clusters, runs a case, and checks that it left nothing behind.
  static func perform(
    _ recipe: RecipeCase,
    in scenario: RecipeScenario,
    on tests: [TestCluster] = []
  ) async throws {
    guard tests.count == recipe.clusterCount else {
      // A single member is much cheaper to simulate.
      let members = tests.isEmpty && scenario.disruption == .leaderLoss ? 3 : 1
      return try await TestCluster.with(
        members: members,
        seed: UInt64(tests.count + 1),
        requiresAuthentication: scenario.disruption == .permissionLoss
      ) { test in
        try await perform(recipe, in: scenario, on: tests + [test])
      }
    }
    let run = RecipeRun(scenario, tests)
    let watchdog = Task {
      try await run.clock.sleep(for: timeLimit)
      Issue.record("the case is still running after \(timeLimit) of virtual time")
      let clients = run.clients.withLock { $0 } + tests.map { ($0, $0.cluster) }
      for (test, client) in clients { await test.inject(.kill, into: client) }
    }
    defer { watchdog.cancel() }
    try await tests[0].withFastForward {
      try await recipe.check(run)
      let hasDisrupted = run.hasDisrupted.load(ordering: .relaxed)
      #expect(hasDisrupted, "the case must run participants")
      try await run.expectNoLeftovers(of: recipe)
    }
  }

  /// Checks for leftovers while the clients are open, so that closing a session can't hide a leak.
  private func expectNoLeftovers(of recipe: RecipeCase) async throws {
    // Allow for cleanup that clients retry in the background.
    try await clock.sleep(for: .milliseconds(500))
    try await expectIdle(for: .milliseconds(500))
    for cluster in clusters {
      var leakedKeys: [String] = []
      for try await entry in cluster.entries(.all, as: [UInt8].self) {
        let key = String(decoding: entry.key.bytes, as: UTF8.self)
        if !recipe.retainsKey(key) { leakedKeys.append(key) }
      }
      #expect(leakedKeys == [])
      let leakedLocks = try await cluster.admin.locks().map(\.name)
      #expect(leakedLocks == [])
    }
  }
}

import Foundation
import RoostNode
import TestSupport
import Testing

/// Tests recovery from a command that crashes real processes.
@Suite(.realTime, .hangTimeout) final class TrappingCommandTests {
  /// The state machine of `trapnode` without its bug, so a command that isn't skipped is visible.
  struct Notes: StateMachine, Codable, Storable {
    var lines: [String] = []

    mutating func apply(_ command: String, at context: ApplyContext) -> Int {
      lines.append(command)
      return lines.count
    }

    func answer(_ query: Bool) -> [String] { lines }
  }

  private let root = "/tmp/roost-\(UUID().uuidString.prefix(8))"
  private var processes: [Int: TestProcess] = [:]
  private var behaviors: [Int: String] = [:]

  init() throws {
    try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
  }

  deinit {
    for id in processes.keys { kill(id) }
    try? FileManager.default.removeItem(atPath: root)
  }

  private func address(_ id: Int) -> String { "unix:\(root)/\(id).sock" }

  private func log(_ id: Int) -> String {
    (try? String(contentsOfFile: "\(root)/\(id).log", encoding: .utf8)) ?? ""
  }

  private func start(_ id: Int, as behavior: String? = nil) throws {
    behaviors[id] = behavior ?? behaviors[id]
    let peers = behaviors.keys.sorted().map { "\($0)=\(address($0))" }.joined(separator: ",")
    processes[id] = try TestProcess(
      Bundle.main.bundleURL.appendingPathComponent("trapnode").path,
      ["\(root)/\(id)", "\(id)", peers, behaviors[id] ?? "buggy"],
      environment: ["SWIFT_BACKTRACE": "enable=no"],
      standardError: .file("\(root)/\(id).log")
    )
  }

  private func kill(_ id: Int) {
    let process = processes.removeValue(forKey: id)
    process?.signal(SIGKILL)
    process?.waitForExit()
  }

  private var patientClient: ClientConfiguration { .patient(behaviors.keys.sorted().map(address)) }

  /// Starts a cluster, applies one command, and returns a patient client.
  private func startCluster(_ members: [String]) async throws -> Cluster {
    for (index, behavior) in members.enumerated() { behaviors[index + 1] = behavior }
    for id in behaviors.keys { try start(id) }
    let cluster = try Cluster(patientClient)
    try await Replicated<Notes>(on: cluster).apply("before")
    return cluster
  }

  private func sendPoison(to cluster: Cluster) -> Task<Int, any Error> {
    Task { try await Replicated<Notes>(on: cluster).apply("poison") }
  }

  /// Restarts crashed members, as a service manager would, until `condition` holds for all.
  @discardableResult
  private func supervise(
    _ cluster: Cluster,
    until condition: (MemberState) -> Bool
  ) async throws -> [MemberState] {
    try await eventually {
      for (id, process) in processes where !process.isRunning { try start(id) }
      return await cluster.admin.status().compactMap(\.status)
    } satisfies: {
      $0.count == processes.count && $0.allSatisfy(condition)
    }
  }

  private func superviseUntilHalted(_ cluster: Cluster) async throws -> UInt64 {
    let states = try await supervise(cluster) { $0.haltedEntry != nil }
    return try #require(states.first?.haltedEntry)
  }

  private func refusal(ofSkipping entry: UInt64, _ cluster: Cluster) async -> String {
    let error = await #expect(throws: ClientError.self) {
      try await cluster.admin.skipCommand(inEntry: entry)
    }
    #expect(error?.code == .skipRefused)
    return error?.description ?? ""
  }

  /// Skips a command, repeating the call if a running member was too slow to vote.
  private func skip(_ entry: UInt64, _ cluster: Cluster) async throws {
    try await eventually {
      do {
        try await cluster.admin.skipCommand(inEntry: entry)
        return true
      } catch let error as ClientError where error.code == .skipRefused {
        guard error.description.contains("is unreachable") else { throw error }
        return false
      }
    }
  }

  /// Checks the state of each member, none of which may crash in the meantime.
  private func expectEveryMember(toHave lines: [String]) async throws {
    for id in processes.keys {
      let actual = try await Cluster.with(.patient([address(id)])) {
        try await Replicated<Notes>(on: $0).query(true)
      }
      #expect(actual == lines, "member \(id)")
    }
  }

  private func embeddedNode(_ name: String, _ mode: StartMode, cluster: UInt64) -> NodeConfiguration
  {
    let peers: [MemberID: String] = [1: "unix:\(root)/\(name).new.sock"]
    var configuration = NodeConfiguration(
      id: 1,
      cluster: cluster,
      peers: peers,
      dataDirectory: "\(root)/\(name)"
    )
    (configuration.startMode, configuration.stateMachine) = (mode, Notes.self)
    return configuration
  }

  // Invariants: M5.
  @Test(.slow) func skipNeedsEveryMemberAndSurvivesRestartsAndJoins() async throws {
    let cluster = try await startCluster(["buggy", "buggy", "buggy"])
    let poison = sendPoison(to: cluster)
    let entry = try await superviseUntilHalted(cluster)
    for id in 1...3 { #expect(log(id).contains("halting before log entry \(entry),")) }
    #expect(await refusal(ofSkipping: entry + 1, cluster).contains("halted at log entry \(entry)"))
    kill(3)
    // The refusal names the first member that didn't vote in time, which may just be slow.
    try await eventually {
      let reason = await refusal(ofSkipping: entry, cluster)
      try #require(reason.contains("is unreachable"))
      return reason.contains("member 3")
    }
    try start(3)
    #expect(try await superviseUntilHalted(cluster) == entry)

    try await skip(entry, cluster)
    try await cluster.admin.skipCommand(inEntry: entry)
    let error = await #expect(throws: ClientError.self) { try await poison.value }
    #expect(error?.code == .commandSkipped && error?.mayHaveHappened == false)
    #expect(try await Replicated<Notes>(on: cluster).apply("after") == 2)
    for id in 1...3 { kill(id) }
    for id in 1...3 { try start(id, as: id == 1 ? "fixed" : "buggy") }
    try await expectEveryMember(toHave: ["before", "after"])

    var joining = embeddedNode("4", .join, cluster: 1)
    (joining.id, joining.listen, joining.peers) = (4, address(4), [:])
    let node = try await ClusterNode(joining)
    #expect(try await cluster.admin.addMember(at: node.address) == 4)
    let local = try node.client(patientClient)
    #expect(try await Replicated<Notes>(on: local).query(true) == ["before", "after"])
    await node.stop()
  }

  // Invariants: M5.
  @Test(.slow, arguments: ["archive", "recovery", "opaque", "salvage"])
  func skipSurvivesRestore(source: String) async throws {
    let cluster = try await startCluster(["buggy"])
    let poison = sendPoison(to: cluster)
    try await cluster.admin.skipCommand(inEntry: try await superviseUntilHalted(cluster))
    await #expect(throws: ClientError.self) { try await poison.value }
    try await Replicated<Notes>(on: cluster).apply("after")
    kill(1)
    var configuration = embeddedNode("restored", .restore(from: root + "/1"), cluster: 2)
    if source != "archive" {
      let recovery = try QuorumRecovery(
        of: root + "/1",
        running: source == "opaque" ? nil : Notes.self,
        salvages: source == "salvage"
      )
      _ = try recovery.perform(as: 2)
      configuration = embeddedNode("1", .existing, cluster: 2)
    }
    let node = try await ClusterNode(configuration)
    #expect(
      try await Replicated<Notes>(on: node.client(.patient())).query(true) == ["before", "after"]
    )
    await node.stop()
  }

  @Test func kvctlReportsAndSkipsHaltedEntry() async throws {
    let cluster = try await startCluster(["buggy"])
    let poison = sendPoison(to: cluster)
    let entry = try await superviseUntilHalted(cluster)
    try await supervise(cluster) { $0.role == .leader }
    let kvctl = Bundle.main.bundleURL.appendingPathComponent("kvctl").path
    let options = ["--endpoints", address(1), "--timeout", "30s"]

    let doctor = try TestProcess.run(kvctl, ["doctor"] + options)
    #expect(doctor.code == 4, "\(doctor.standardError)")
    #expect(doctor.output.contains("kvctl skip \(entry)"))
    let skip = try TestProcess.run(kvctl, ["skip", "\(entry)", "--yes"] + options)
    #expect(skip.code == 0, "\(skip.standardError)")
    let error = await #expect(throws: ClientError.self) { try await poison.value }
    #expect(error?.code == .commandSkipped)
  }

  @Test(.timed) func clientThatGaveUpLearnsThatCommandWasSkipped() async throws {
    let cluster = try await startCluster(["buggy"])
    var configuration = ClientConfiguration(endpoints: [address(1)])
    configuration.timeout = .seconds(3)
    let impatient = try Cluster(configuration)
    try await eventually { (try? await impatient.put("session", "open")) != nil }
    let poison = sendPoison(to: impatient)
    let entry = try await superviseUntilHalted(cluster)
    let error = await #expect(throws: ClientError.self) { try await poison.value }
    try await cluster.admin.skipCommand(inEntry: entry)
    let outcome = try await impatient.outcome(of: try #require(error?.request))
    guard case .refused(let reason) = outcome else {
      Issue.record("expected a refusal, got \(outcome)")
      return
    }
    #expect(reason.code == .commandSkipped)
  }

  @Test(.slow) func fixOnOneMemberRepairsOthersAndPreventsSkip() async throws {
    let cluster = try await startCluster(["buggy", "buggy", "buggy"])
    let poison = sendPoison(to: cluster)
    let entry = try await superviseUntilHalted(cluster)
    kill(2)
    try start(2, as: "fixed")
    #expect(try await poison.value == 2)
    try await supervise(cluster) { $0.applied >= entry && !$0.hasDiverged }
    try await expectEveryMember(toHave: ["before", "poison"])
    #expect(await refusal(ofSkipping: entry, cluster).contains("has applied log entry \(entry)"))
  }

  // Invariants: M5.
  @Test func refusesSkipIfMemberAppliedCommandBeforeRestart() async throws {
    let cluster = try await startCluster(["fixed"])
    #expect(try await sendPoison(to: cluster).value == 2)
    kill(1)
    try start(1, as: "buggy")
    let entry = try await superviseUntilHalted(cluster)
    #expect(await refusal(ofSkipping: entry, cluster).contains("member 1 has applied"))

    // Losing the record must not make the command skippable.
    kill(1)
    try FileManager.default.removeItem(atPath: root + "/1/commands")
    try start(1)
    #expect(try await superviseUntilHalted(cluster) == entry)
    #expect(await refusal(ofSkipping: entry, cluster).contains("member 1 may have applied"))
    kill(1)
    try start(1, as: "fixed")
    try await expectEveryMember(toHave: ["before", "poison"])
  }

  @Test func killDuringApplyIsReportedAndRetried() async throws {
    let cluster = try await startCluster(["hanging"])
    let poison = sendPoison(to: cluster)
    try await eventually { log(1).contains("hanging") }
    kill(1)
    try start(1, as: "fixed")
    #expect(try await poison.value == 2)
    #expect(log(1).contains("while applying a command in log entry"))
    #expect(log(1).contains("Either it was killed") && !log(1).contains("halting"))

    let earlier = log(1)
    kill(1)
    try start(1)
    try await expectEveryMember(toHave: ["before", "poison"])
    #expect(log(1) == earlier, "a kill between commands must not be reported")
  }
}

import Foundation
import RoostNode
import TestSupport
import Testing

/// Tests recovery from a command that crashes real processes.
@Suite(.realTime, .hangTimeout) final class TrappingCommandTests {
  /// The state machine of `trapnode` without its bug.
  struct Notes: StateMachine, Codable, Storable {
    var lines: [String] = []

    mutating func apply(_ command: String, at context: ApplyContext) -> Int {
      lines.append(command)
      return lines.count
    }

    func answer(_ query: Bool, at context: QueryContext) -> [String] { lines }
  }

  private let root = "/tmp/roost-\(UUID().uuidString.prefix(8))"
  private var processes: [Int: TestProcess] = [:]
  private var behaviors: [Int: String] = [:]
  private var executable = buildDirectory + "/trapnode"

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
      executable,
      ["\(root)/\(id)", "\(id)", peers, behaviors[id] ?? "buggy"],
      environment: ["SWIFT_BACKTRACE": "enable=no"],
      standardError: .file("\(root)/\(id).log")
    )
  }

  /// Makes later starts use another executable file, as a deployment does.
  private func installNewBuild() throws {
    let path = "\(root)/trapnode"
    // If this process wrote the file, another test's child could inherit the open descriptor, and
    // starting the copy would fail with ETXTBSY.
    let copy = try TestProcess.run("/bin/cp", [executable, path])
    try #require(copy.code == 0, "\(copy.standardError)")
    executable = path
  }

  private func kill(_ id: Int) {
    let process = processes.removeValue(forKey: id)
    process?.signal(SIGKILL)
    process?.waitForExit()
  }

  private var patientClient: ClientConfiguration { .patient(behaviors.keys.sorted().map(address)) }

  /// Starts a cluster, applies one command, and returns a patient client.
  private func startCluster(_ members: [String]) async throws -> ClusterClient {
    for (index, behavior) in members.enumerated() { behaviors[index + 1] = behavior }
    for id in behaviors.keys { try start(id) }
    let cluster = try ClusterClient(patientClient)
    try await Replicated<Notes>(on: cluster).apply("before")
    return cluster
  }

  private func sendPoison(to cluster: ClusterClient) -> Task<Int, any Error> {
    Task { try await Replicated<Notes>(on: cluster).apply("poison") }
  }

  /// Restarts crashed members, as a service manager would, until `condition` holds for all.
  @discardableResult
  private func supervise(
    _ cluster: ClusterClient,
    until condition: (MemberState) -> Bool
  ) async throws -> [MemberState] {
    try await eventually {
      for (id, process) in processes where !process.isRunning { try start(id) }
      return await cluster.admin.status().compactMap(\.status)
    } satisfies: {
      $0.count == processes.count && $0.allSatisfy(condition)
    }
  }

  private func superviseUntilHalted(_ cluster: ClusterClient) async throws -> UInt64 {
    let states = try await supervise(cluster) { $0.haltedEntry != nil }
    return try #require(states.first?.haltedEntry)
  }

  /// Checks the state of each member, none of which may crash in the meantime.
  private func expectEveryMember(toHave lines: [String]) async throws {
    for id in processes.keys {
      let actual = try await ClusterClient.with(.patient([address(id)])) {
        try await Replicated<Notes>(on: $0).query(true)
      }
      #expect(actual == lines, "member \(id)")
    }
  }

  private func embeddedNode(
    _ name: String,
    _ mode: StartMode,
    cluster: RoostClusterID
  ) -> NodeConfiguration {
    let peers: [MemberID: String] = [1: "unix:\(root)/\(name).new.sock"]
    var configuration = NodeConfiguration(
      id: 1,
      cluster: cluster,
      peers: peers,
      dataDirectory: "\(root)/\(name)"
    )
    configuration.startMode = mode
    configuration.stateMachine = Notes.self
    return configuration
  }

  // Invariants: M5, M7.
  @Test(.slow) func transactionWhoseCommandTrapsWritesNothingUntilFixed() async throws {
    let cluster = try await startCluster(["buggy"])
    let order = Task {
      try await Replicated<Notes>(on: cluster).apply("poison") { $0.add(1, to: "orders") }
    }
    _ = try await superviseUntilHalted(cluster)
    #expect(try await cluster.get("orders", as: Int.self, consistency: .local) == nil)
    try installNewBuild()
    kill(1)
    try start(1, as: "fixed")
    #expect(try await order.value == 2)
    #expect(try await cluster.get("orders", as: Int.self)?.value == 1)
  }

  /// Follows "Recovering from a command that traps" in the embedding guide.
  // Invariants: M5.
  @Test(.slow, arguments: [false, true])
  func deployingFixedBuildEndsHalt(rejectsCommand: Bool) async throws {
    let cluster = try await startCluster(["buggy", "buggy", "buggy"])
    let poison = sendPoison(to: cluster)
    let entry = try await superviseUntilHalted(cluster)
    for id in 1...3 { #expect(log(id).contains("halting before log entry \(entry),")) }

    try installNewBuild()
    for id in 1...3 {
      kill(id)
      try start(id, as: rejectsCommand ? "rejecting-\(entry)" : "fixed")
      try await eventually { await cluster.admin.status().compactMap(\.status).count == 3 }
    }
    #expect(try await poison.value == (rejectsCommand ? 0 : 2))
    try await Replicated<Notes>(on: cluster).apply("after")
    let lines = rejectsCommand ? ["before", "after"] : ["before", "poison", "after"]
    try await expectEveryMember(toHave: lines)

    for id in 1...3 { kill(id) }
    for id in 1...3 { try start(id) }
    try await expectEveryMember(toHave: lines)
  }

  // Invariants: M5.
  @Test func fixedBuildDoesNotHaltAfterCrashesOfOldBuild() async throws {
    let cluster = try await startCluster(["buggy"])
    let poison = sendPoison(to: cluster)
    try await eventually { processes[1]?.isRunning == false }
    try start(1)
    try await eventually { processes[1]?.isRunning == false }
    try installNewBuild()
    try start(1, as: "fixed")
    #expect(try await poison.value == 2)
    #expect(!log(1).contains("halting"))
  }

  @Test(.slow, arguments: ["directory", "recovery", "salvage"])
  func fixedBuildRestoresDataOfHaltedNode(source: String) async throws {
    let cluster = try await startCluster(["buggy"])
    let poison = sendPoison(to: cluster)
    defer { poison.cancel() }
    try await supervise(cluster) { $0.haltedEntry != nil && $0.role == .leader }
    kill(1)
    var configuration = embeddedNode("restored", .restore(from: root + "/1"), cluster: 2)
    if source != "directory" {
      let recovery = try QuorumRecovery(
        of: root + "/1",
        running: Notes.self,
        salvages: source == "salvage"
      )
      _ = try recovery.perform(as: 2)
      configuration = embeddedNode("1", .join, cluster: 2)
    }
    let node = try await ClusterNode(configuration)
    #expect(
      try await Replicated<Notes>(on: node.client(.patient())).query(true) == ["before", "poison"]
    )
    await node.stop()
  }

  @Test func doctorReportsHaltedEntry() async throws {
    let cluster = try await startCluster(["buggy"])
    let poison = sendPoison(to: cluster)
    defer { poison.cancel() }
    let entry = try await superviseUntilHalted(cluster)
    try await supervise(cluster) { $0.role == .leader }
    let kvctl = Bundle.main.bundleURL.appendingPathComponent("kvctl").path
    let options = ["--endpoints", address(1), "--timeout", "30s"]

    let doctor = try TestProcess.run(kvctl, ["doctor"] + options)
    #expect(doctor.code == 4, "\(doctor.standardError)")
    let words = doctor.output.split(whereSeparator: \.isWhitespace).joined(separator: " ")
    #expect(words.contains("a build that can apply log entry \(entry)."))
  }

  @Test(.slow) func fixOnOneMemberRepairsOthers() async throws {
    let cluster = try await startCluster(["buggy", "buggy", "buggy"])
    let poison = sendPoison(to: cluster)
    let entry = try await superviseUntilHalted(cluster)
    kill(2)
    try start(2, as: "fixed")
    #expect(try await poison.value == 2)
    try await supervise(cluster) { $0.applied >= entry && !$0.hasDiverged }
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

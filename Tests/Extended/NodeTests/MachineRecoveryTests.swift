import RoostClient
import RoostDisk
import RoostNode
import RoostValues
import Foundation
import TestSupport
import Testing

/// Tests restores, quorum recovery, and schema changes with an application state machine.
@Suite(.realTime, .hangTimeout) final class MachineRecoveryTests {
  /// Records every command with its log position, so a lost or reordered command is visible.
  struct Notes: StateMachine, Codable, Storable {
    struct Command: Codable, Storable { var text: String }
    var lines: [String] = []

    mutating func apply(_ command: Command, at context: ApplyContext) -> Int {
      lines.append("\(command.text) \(context.index) \(context.time) \(context.version)")
      return lines.count
    }

    func answer(_ separator: String, at context: QueryContext) -> String {
      lines.joined(separator: separator)
    }
  }

  /// Decodes the snapshots of `Notes`, but not its commands.
  struct ChangedCommand: StateMachine, Codable, Storable {
    struct Command: Codable, Storable { var title: String }
    static let version = 2
    var lines: [String] = []

    mutating func apply(_ command: Command, at context: ApplyContext) -> Int {
      lines.append(command.title)
      return lines.count
    }
  }

  /// Decodes the commands of `Notes`, but not its snapshots.
  struct ChangedState: StateMachine, Codable, Storable {
    var count = 0

    mutating func apply(_ command: Notes.Command, at context: ApplyContext) -> Int { count }
  }

  private let root = "/tmp/roost-\(UUID().uuidString.prefix(8))"

  init() throws {
    try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
  }

  deinit { try? FileManager.default.removeItem(atPath: root) }

  private func configuration(
    _ machine: (any StateMachine.Type)? = Notes.self,
    directory: String = "original",
    cluster: RoostClusterID = 1
  ) -> NodeConfiguration {
    var configuration = NodeConfiguration(
      id: 1,
      cluster: cluster,
      peers: [1: "127.0.0.1:0"],
      dataDirectory: "\(root)/\(directory)"
    )
    configuration.startMode = .bootstrap
    configuration.limits.segmentBytes = 16 << 20
    configuration.limits.snapshotBytes = 50_000
    configuration.stateMachine = machine
    return configuration
  }

  /// Runs a node, leaves commands in its log, takes a backup, and returns the machine's contents.
  private func populate(withSnapshot: Bool) async throws -> String {
    let node = try await ClusterNode(configuration())
    let events = node.events
    let cluster = try node.client(.patient())
    let notes = Replicated<Notes>(on: cluster)
    try await notes.apply(.init(text: "first"))
    if withSnapshot {
      try await cluster.put("padding", [UInt8](repeating: 0, count: 60_000))
      for await case .savedSnapshot in events { break }
    }
    try await notes.apply(.init(text: "second")) { $0.put("key", "value") }
    try await notes.apply(.init(text: "third"))
    await #expect(throws: RoostError.self) {
      try await Replicated<ChangedCommand>(on: cluster).apply(.init(title: "invalid"))
    }
    var backup = try await cluster.admin.beginBackup()
    var data = Data()
    while let part = try await backup.next() { data += part }
    try data.write(to: URL(fileURLWithPath: root + "/backup"))
    let contents = try await notes.query("\n")
    await node.stop()
    return contents
  }

  private func expectContents(_ contents: String, _ configuration: NodeConfiguration) async throws {
    let node = try await ClusterNode(configuration)
    let cluster = try node.client(.patient())
    #expect(try await Replicated<Notes>(on: cluster).query("\n") == contents)
    #expect(try await cluster.get("key", as: String.self)?.value == "value")
    await node.stop()
  }

  private func startupError(_ configuration: NodeConfiguration) async -> String {
    do {
      try await ClusterNode(configuration).stop()
      return "the node started"
    } catch { return "\(error)" }
  }

  // Invariants: K10.
  @Test(arguments: ["backup", "original"])
  func restoresMachineFromBackupOrDataDirectory(source: String) async throws {
    let contents = try await populate(withSnapshot: true)
    #expect(try BackupFile(at: root + "/backup").check().keys == 2)
    var restored = configuration(directory: "restored", cluster: 2)
    restored.startMode = .restore(from: "\(root)/\(source)")
    try await expectContents(contents, restored)

    // A binary that lacks the state machine can restore a backup, but can't serve the data.
    var tool = configuration(nil, directory: "by-tool", cluster: 3)
    tool.startMode = restored.startMode
    do {
      try await ClusterNode(tool).run()
      Issue.record("the node ran without the state machine")
    } catch {
      let reason = source == "backup" ? "start the application" : "from within the application"
      #expect("\(error)".contains(reason))
    }
    tool.stateMachine = Notes.self
    if source == "backup" { tool.startMode = .join }
    try await expectContents(contents, tool)
  }

  @Test(arguments: [false, true])
  func quorumRecoveryPreservesMachine(withSnapshot: Bool) async throws {
    let contents = try await populate(withSnapshot: withSnapshot)
    let path = root + "/original"
    func files() throws -> [String: Data?] {
      let names = try FileManager.default.subpathsOfDirectory(atPath: path)
      return names.reduce(into: [:]) {
        $0[$1] = FileManager.default.contents(atPath: "\(path)/\($1)")
      }
    }
    let original = try files()
    for salvages in [false, true] {
      let error = #expect(throws: NodeError.self) {
        try QuorumRecovery(of: path, salvages: salvages)
      }
      #expect(error?.description.contains("QuorumRecovery(of:running:)") == true)
    }
    #expect(try files() == original)
    _ = try QuorumRecovery(of: path, running: Notes.self).perform()
    // The new log has no commands, so it needs no state machine.
    for cluster in [3, nil] as [RoostClusterID?] {
      _ = try QuorumRecovery(of: path).perform(as: cluster)
    }
    try await expectContents(contents, configuration(cluster: 3))
  }

  @Test func salvageReportsLostAddress() async throws {
    _ = try await populate(withSnapshot: false)
    let path = root + "/original"
    // After a recovery, only the snapshot's header has the membership.
    _ = try QuorumRecovery(of: path, running: Notes.self).perform()
    for name in try FileManager.default.contentsOfDirectory(atPath: path)
    where name.hasSuffix(".snapshot") {
      let file = try #require(FileHandle(forWritingAtPath: "\(path)/\(name)"))
      try file.write(contentsOf: Data(repeating: 120, count: 100))
    }
    let finding = try QuorumRecovery(of: path, running: Notes.self, salvages: true).finding
    #expect(finding.corruptions.contains { $0.contains("kvctl member move 1") })
  }

  @Test func quorumRecoveryFailsWhenMachineCannotDecodeCommand() async throws {
    let contents = try await populate(withSnapshot: true)
    let path = root + "/original"
    #expect(throws: NodeError.self) { try QuorumRecovery(of: path, running: ChangedCommand.self) }
    let recovery = try QuorumRecovery(of: path, running: Notes.self)
    _ = try recovery.perform(as: 2)
    // This call fails if the directory is still locked.
    #expect(try !QuorumRecovery.resume(at: path))
    #expect(throws: NodeError.self) { try recovery.perform(as: 3) }
    try await expectContents(contents, configuration(cluster: 2))
  }

  @Test(arguments: [false, true])
  func refusesToStartAfterCommandSchemaChange(withSnapshot: Bool) async throws {
    let contents = try await populate(withSnapshot: withSnapshot)
    let index = contents.split(separator: "\n")[withSnapshot ? 1 : 0].split(separator: " ")[1]
    let error = await startupError(configuration(ChangedCommand.self))
    #expect(error.contains("log entry \(index):") && error.contains("ChangedCommand"))
    try await expectContents(contents, configuration())
  }

  @Test func quorumRecoveryRejectsOlderMachineVersion() async throws {
    let node = try await ClusterNode(configuration(ChangedCommand.self))
    // Wait for the cluster to adopt the state machine's version by sending an invalid command. The
    // leader doesn't reject the command until the version has been adopted.
    let cluster = try node.client(.patient())
    await #expect(throws: RoostError.self) {
      try await Replicated<Notes>(on: cluster).apply(.init(text: "invalid"))
    }
    await node.stop()
    let path = root + "/original"
    let error = #expect(throws: NodeError.self) {
      try QuorumRecovery(of: path, running: Notes.self)
    }
    #expect(error?.description.contains("version 2") == true)
  }

  @Test func refusesToStartAfterStateSchemaChange() async throws {
    let contents = try await populate(withSnapshot: true)
    let error = await startupError(configuration(ChangedState.self))
    #expect(error.contains("ChangedState") && error.contains("previous version"))
    try await expectContents(contents, configuration())
  }

  @Test func rejectedCommandStaysRejectedWhenNewVersionCanDecodeIt() async throws {
    let command = ChangedCommand.Command(title: "note")
    let old = try await ClusterNode(configuration())
    let error = await #expect(throws: RoostError.self) {
      try await Replicated<ChangedCommand>(on: try old.client(.patient())).apply(command)
    }
    #expect(error?.code == .incompatible && error?.mayHaveHappened == false)
    await old.stop()
    let new = try await ClusterNode(configuration(ChangedCommand.self))
    #expect(
      try await Replicated<ChangedCommand>(on: try new.client(.patient())).apply(command) == 1
    )
    await new.stop()
  }
}

import Foundation
import RoostBase
import RoostJournal
import RoostNode
import RoostRaft
import RoostStore
import RoostWire
import Synchronization
import TestSupport
import Testing

/// Tests the errors of nodes that can't start although no file is damaged.
@Suite(.realTime, .hangTimeout) struct NodeErrorTests {
  /// A state of one key, whose header claims that it needs a pebibyte of memory.
  private struct HugeState: SnapshotSource {
    private var encoder: StateEncoder
    private let footprint: [UInt8]

    init() {
      var importer = StateImporter(into: ReplicatedState(), omitsValues: false)
      let bytes = [UInt8](repeating: 7, count: 500)
      let first = Revision(2)
      let version = StateImporter.Version(created: first, modified: first, number: 1, lease: .zero)
      importer.put(bytes.span, bytes.span, version)
      importer.beginLastRevision(Revision(3))
      let state = importer.finish()
      encoder = StateEncoder(of: state)
      footprint = (0..<8).map { UInt8(truncatingIfNeeded: state.footprint >> (8 * $0)) }
    }

    mutating func nextChunk() -> [UInt8]? {
      encoder.nextChunk()?.replacing(footprint, with: [0, 0, 0, 0, 0, 0, 4, 0], maxReplacements: 1)
    }
  }

  /// Restores a file that must be refused, and checks that no snapshot is left behind.
  private static func restoreError(from path: String, salvages: Bool = false) async -> NodeError? {
    let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: directory) }
    var configuration = NodeConfiguration.singleNode(in: directory)
    configuration.startMode = .restore(from: path, options: .init(salvages: salvages))
    let error = await #expect(throws: NodeError.self) {
      try await ClusterNode(configuration).stop()
    }
    let names = try? FileManager.default.contentsOfDirectory(atPath: directory)
    #expect(names?.contains { $0.contains(".snapshot") } == false)
    return error
  }

  /// The first page of a process is unmapped, so reading it fails with EIO.
  @Test func failedReadIsNotReportedAsDamage() async {
    let error = await Self.restoreError(from: "/proc/self/mem")
    #expect(error?.code == .disk)
  }

  @Test func messagesNameOptionToChange() async throws {
    let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: directory) }
    let mistakes: [String: (inout NodeConfiguration) -> Void] = [
      "--allow-remote": { $0.listen = "192.0.2.1:1" },
      "--listen": { $0.listen = "example.invalid:1" },
      "--join requires": {
        $0.peers = [:]
        $0.startMode = .join
      },
    ]
    for (advice, configure) in mistakes {
      var configuration = NodeConfiguration.singleNode(in: directory)
      configure(&configuration)
      let error = try await #require(throws: NodeError.self) {
        try await ClusterNode(configuration)
      }
      #expect(error.code == .configuration && error.description.contains(advice))
    }
    let log = Mutex("")
    var configuration = NodeConfiguration.singleNode(in: directory)
    configuration.allowsMovedData = true
    configuration.log = { _, line in log.withLock { $0 += line } }
    try await ClusterNode(configuration).stop()
    #expect(log.withLock { $0 }.contains("remove --allow-moved-data"))
  }

  @Test(arguments: [false, true])
  func restoreThatDoesNotFitFailsWithMemoryNeededAndLeavesNothing(salvages: Bool) async throws {
    let members = Membership(voters: [NodeID(1)])
    let mark = SnapshotMetadata(index: LogIndex(1), term: Term(1), time: .zero, membership: members)
    let header = SnapshotFileHeader(metadata: mark, stateHash: 1)
    var stream = SnapshotStream(header, of: ClusterID(7), from: HugeState())
    var bytes = [UInt8]()
    while !stream.isFinished { bytes += stream.next() }
    let path = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    try Data(bytes).write(to: URL(fileURLWithPath: path))
    defer { try? FileManager.default.removeItem(atPath: path) }
    let error = try #require(await Self.restoreError(from: path, salvages: salvages))
    let message = "about 1073741825 MiB of data and history need a node with 2863311662 MiB"
    #expect("\(error)".contains(message), "\(error)")
  }
}

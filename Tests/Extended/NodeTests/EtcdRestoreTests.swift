import Foundation
import RoostBase
import RoostClient
import RoostDisk
import RoostEtcdSnapshot
import RoostNode
import RoostRaft
import RoostRestore
import RoostStorage
import RoostStore
import RoostValues
import RoostWire
import TestSupport
import Testing

/// Tests starting an embedded node, which has no etcd frontend, from an etcd snapshot.
@Suite(.realTime, .hangTimeout) struct EtcdRestoreTests {
  @Test func failedRestoreLeavesNothingBehindAndCanBeRetried() async throws {
    let root = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
    defer { try? FileManager.default.removeItem(atPath: root) }
    let position = LogPosition(term: Term(1), index: LogIndex(1))
    var stream = EtcdSnapshotStream(of: ReplicatedState(), at: position, in: ClusterID(0xC1))
    var bytes = [UInt8]()
    var budget = WorkBudget.unlimited
    while !stream.isFinished { bytes += stream.next(&budget) }
    let path = root + "/snapshot.db"
    let file = Data(bytes.dropFirst(8))
    var configuration = NodeConfiguration.singleNode(in: root + "/data")
    configuration.startMode = .restore(from: path, options: .init(revisionBump: .max))

    try file.dropLast(5000).write(to: URL(fileURLWithPath: path))
    do {
      try await ClusterNode(configuration).stop()
      Issue.record("the node started from a truncated snapshot")
    } catch { #expect("\(error)".contains("is corrupt and cannot be restored: it is truncated")) }
    let names = try FileManager.default.contentsOfDirectory(atPath: root + "/data")
    #expect(!names.contains { $0.contains(".snapshot") })

    try file.write(to: URL(fileURLWithPath: path))
    #expect(try BackupFile(at: path).check().cluster == 0xC1)
    do {
      try await ClusterNode(configuration).stop()
      Issue.record("the node bumped the revision beyond the limit")
    } catch { #expect("\(error)".contains("exceeds the limit of 99999999999999")) }
    configuration.startMode = .restore(from: path)
    let node = try await ClusterNode(configuration)
    let cluster = try node.client(.patient())
    try await cluster.put("key", "value")
    #expect(try await cluster.get("key", as: String.self)?.value == "value")
    await node.stop()
  }
}

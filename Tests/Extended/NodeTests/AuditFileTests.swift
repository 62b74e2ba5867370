import Foundation
import RoostBase
import RoostClient
@testable import RoostNode
import RoostPlatform
import RoostStore
import TestSupport
import Testing

@Suite(.realTime, .hangTimeout) final class AuditFileTests {
  private let path = "/tmp/roost-\(UUID().uuidString.prefix(8))"

  init() throws {
    try FileManager.default.createDirectory(atPath: path, withIntermediateDirectories: true)
  }

  deinit { try? FileManager.default.removeItem(atPath: path) }

  private func contents(_ name: String = "audit.jsonl") throws -> String {
    try String(contentsOfFile: "\(path)/\(name)", encoding: .utf8)
  }

  private func values(of field: String, in name: String = "audit.jsonl") throws -> [JSON] {
    try contents(name).split(separator: "\n").compactMap {
      try JSON(decoding: Array($0.utf8))[field]
    }
  }

  @Test func rotatesFileAndFindsLastLineInRotatedFile() throws {
    let file = AuditFile("audit", 3, in: try Directory(at: path), log: nil)
    for line in ["a\n", "b\n", "c\n"] { file.append(Array(line.utf8)) }
    #expect(try [contents("audit.1.jsonl"), contents()] == ["a\nb\n", "c\n"])
    try FileManager.default.removeItem(atPath: path + "/audit.jsonl")
    #expect(try file.lastLine() == Array("b".utf8))
  }

  @Test func resumesAfterFailedRotationAndNotesLoss() throws {
    let file = AuditFile("audit", 1, in: try Directory(at: path), log: nil)
    file.append(Array("a\n".utf8))
    _ = try Directory(at: path + "/audit.1.jsonl", creating: true)
    file.append(Array("b\n".utf8))
    try FileManager.default.removeItem(atPath: path + "/audit.1.jsonl")
    file.append(Array("c\n".utf8))
    #expect(try contents().contains("audit.recordsLost") && contents().hasSuffix("}\nc\n"))
  }

  @Test func recreatesRemovedFile() throws {
    let file = AuditFile("audit", 32, in: try Directory(at: path), log: nil)
    file.append(Array("a\n".utf8))
    try FileManager.default.removeItem(atPath: path + "/audit.jsonl")
    file.append(Array("b\n".utf8))
    #expect(try contents() == "b\n")
  }

  @Test func limitsOutputWhileDiskIsFullAndNotesLoss() throws {
    let file = AuditFile("audit", 32, in: try Directory(at: path), log: nil)
    for line in ["a\n", "b\n", "c\n"] { file.append(Array(line.utf8), isDiskFull: true) }
    #expect(try contents() == "a\nb\n")
    file.append(Array("d\n".utf8), isDiskFull: false)
    #expect(try contents().contains("disk is almost full") && contents().hasSuffix("}\nd\n"))
  }

  @Test func replaySkipsRecordedChangesAndRewritesTornLine() throws {
    func replay(count: Int) throws {
      let log = try AuditLog(in: path, log: nil)
      for (index, action) in [(1, "a"), (2, "b"), (2, "c"), (3, "d")].prefix(count) {
        log.add(AuditRecord(at: LogIndex(UInt64(index)), action))
        log.add(AuditRecord("login"), isRejection: true)
      }
    }
    try replay(count: 3)
    try contents().dropLast(5).write(
      toFile: path + "/audit.jsonl",
      atomically: true,
      encoding: .utf8
    )
    try replay(count: 4)
    #expect(try values(of: "action") == ["a", "b", "c", "d"].map { .string($0) })
    #expect(try values(of: "action", in: "audit-rejected.jsonl").count == 7)
  }

  // Invariants: U9.
  @Test(arguments: [1000, 1 << 20])
  func recordsEachWriteOnceAcrossRestarts(snapshotBytes: Int) async throws {
    var configuration = NodeConfiguration.singleNode(in: path)
    configuration.auditsWrites = true
    configuration.limits.snapshotBytes = snapshotBytes
    var keys: [JSON] = []
    for round in 0..<2 {
      let node = try await ClusterNode(configuration)
      let cluster = try node.client(.patient())
      for index in 0..<20 {
        try await cluster.put("\(round)/\(index)", "value")
        keys.append(.array([.string("\(round)/\(index)")]))
      }
      await node.stop()
    }
    #expect(try values(of: "subjects").dropFirst() == keys[...])
  }
}

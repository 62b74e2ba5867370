import Foundation
@testable import RoostNode
import RoostPlatform
import Testing

@Suite struct AuditFileTests {
  @Test func resumesAfterFailedRotation() throws {
    let path = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    try FileManager.default.createDirectory(atPath: path, withIntermediateDirectories: true)
    defer { try? FileManager.default.removeItem(atPath: path) }
    let directory = try Directory(at: path)
    try directory.open("audit.jsonl", for: .creating).write([0], at: AuditFile.byteLimit - 1)
    let file = AuditFile(in: try Directory(at: path), log: nil)
    file.append([1])
    // Simulate a rotation that renamed the full file but then failed to open a new one.
    try directory.rename("audit.jsonl", to: "audit.1.jsonl")
    file.append([2])
    file.append([3])
    #expect(FileManager.default.contents(atPath: path + "/audit.jsonl")?.last == 3)
  }
}

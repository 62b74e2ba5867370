import RoostClient
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests `kvctl debug journal` on a real server's data directory.
@Suite(.realTime, .hangTimeout) struct JournalCommandTests {
  @Test func checksAndDumpsDataDirectory() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    for index in 0..<20 { try await cluster.put(Array("k\(index)".utf8), [1, 2, 3]) }
    let status = try #require(try await servers.states().first)
    #expect(status.journal == "io_uring" || status.journal.hasPrefix("fdatasync on a thread"))

    let path = "\(servers.directory)/d1"
    let lockedResult = try Kvctl(["debug", "journal", "check", path], endpoints: [])
    #expect(
      lockedResult.code == 1 && lockedResult.standardError.contains("another process"),
      "\(lockedResult.standardError)"
    )
    #expect(servers.stop(1) == 0)
    let validResult = try Kvctl(["debug", "journal", "check", path], endpoints: [])
    #expect(validResult.code == 0, "\(validResult.output)")
    #expect(
      validResult.output.contains("entries, last index") && validResult.output.contains("node 1 of")
    )
    #expect(validResult.standardError.contains("reading 0000000000000001.log"))
    let dump = try Kvctl(["debug", "journal", "dump", path], endpoints: [])
    #expect(dump.code == 0 && dump.output.contains("entry 2 of term"), "\(dump.output)")
    #expect(dump.standardError.contains("reading 0000000000000001.log"))

    let log = URL(filePath: "\(path)/0000000000000001.log")
    let file = try FileHandle(forUpdating: log)
    try file.seek(toOffset: 4096 + 100)
    let byte = try #require(try file.read(upToCount: 1)?.first)
    try file.seek(toOffset: 4096 + 100)
    try file.write(contentsOf: Data([byte ^ 16]))
    try file.close()
    let corruptResult = try Kvctl(["debug", "journal", "check", path], endpoints: [])
    #expect(corruptResult.code == 9, "\(corruptResult.output)")
    #expect(
      corruptResult.output.contains("0000000000000001.log"),
      "the output should name the file"
    )
  }
}

import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests `kvctl import`, and `kvctl ls --tree` and `kvctl ls` on the imported keys.
@Suite(.realTime, .hangTimeout, Security.skipInSecureMode) struct ImportTests {
  private func withSession(_ body: (KvctlSession) throws -> Void) async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    try body(KvctlSession(servers: servers))
  }

  private func summary(ofImporting name: String, _ session: KvctlSession) throws -> String {
    let report = try session.require("kvctl import \(name)").output
    return report.components(separatedBy: ": ").last?.trimmingCharacters(in: .newlines) ?? ""
  }

  @Test(.slow) func importsMoreKeysThanFitInTransactionAndSkipsThemOnRerun() async throws {
    try await withSession { session in
      try session.write((0...10_000).map { ("k/\($0 + 10_000)", "v\($0)") }, to: "keys")
      #expect(try summary(ofImporting: "keys", session) == "10,001 new, 0 changed, 0 unchanged")
      try session.require("kvctl put k/10500 other && kvctl rm k/20000")
      #expect(try summary(ofImporting: "keys", session) == "1 new, 1 changed, 9,999 unchanged")
      try session.require("kvctl export | cmp - keys")
    }
  }

  @Test(.slow) func importsAndReplacesLargestKeysAndValues() async throws {
    try await withSession { session in
      let key = String(repeating: "k", count: 8192)
      let value = String(repeating: "v", count: 3 << 19)
      try session.write([("a", "1"), ("b", value), ("c", ""), (key, value)], to: "large")
      #expect(try summary(ofImporting: "large", session) == "4 new, 0 changed, 0 unchanged")
      try session.require("kvctl export | cmp - large")
      // These keys fit in one batch, but their stored values don't fit in one reply.
      try session.write([("a", "1"), ("b", ""), ("c", ""), ("d", ""), (key, "")], to: "small")
      #expect(try summary(ofImporting: "small", session) == "1 new, 2 changed, 2 unchanged")
      try session.write([("e", "1"), ("f", value + "v")], to: "invalid")
      let invalid = try session.run("kvctl import invalid")
      #expect(
        invalid.code == 2 && invalid.standardError.contains("line 2: value has 1572865 bytes")
      )
      try session.require("kvctl export | cmp - small")
    }
  }

  @Test func lastValueOfRepeatedKeyWins() async throws {
    try await withSession { session in
      try session.write((0..<1600).map { ("k\($0 % 2)", "\($0)") }, to: "keys")
      #expect(try summary(ofImporting: "keys", session) == "2 new, 1,598 changed, 0 unchanged")
      #expect(try session.require("kvctl get k0; kvctl get k1").output == "15981599")
    }
  }

  @Test func reportsImportedLinesAfterPartialFailure() async throws {
    try await withSession { session in
      try session.enableAuth(addingUser: "app", rules: "'write app/'")
      try session.write((1...1100).map { ($0 == 700 ? "secret" : "app/\($0)", "v") }, to: "keys")
      let denied = try session.run("kvctl import keys --token-file app")
      #expect(denied.code == 11)
      #expect(
        denied.standardError.contains(
          """
          error: permission denied: user 'app' lacks the 'write' permission for key 'secret'
          import stopped after 600 keys: 600 new, 0 changed, 0 unchanged
            lines 1 to 500: imported
            lines 501 to 1000: not imported
            lines 1001 to 1100: imported
          """
        ),
        "\(denied)"
      )
      #expect(try session.require("kvctl ls").output.hasPrefix("app/\t600\t"))
      let piped = try session.run("(head -n 510 keys; echo x) | kvctl import -")
      #expect(piped.code == 1 && piped.standardError.contains("lines 1 to 510: imported"))
      #expect(try session.require("kvctl ls").output.hasPrefix("app/\t610\t"))
    }
  }

  @Test(.slow) func treeAndListCountDirectoriesOfAnySize() async throws {
    try await withSession { session in
      let sizes = [1, 511, 512, 513, 1300]
      let keys =
        sizes.flatMap { size in (0..<size).map { "deep/\(size)/\($0)" } }
        + (1000..<1600).map { "users/\($0)/profile" } + ["users", "users/"]
      try session.write(keys.map { ($0, "") }, to: "keys")
      try session.require("kvctl import keys")
      let expected =
        ["deep/\t2837"] + sizes.reversed().map { "deep/\($0)/\t\($0)" }
        + ["users/\t601"] + (1000..<1008).map { "users/\($0)/\t1" } + ["users\t1"]
      #expect(
        try session.require("kvctl ls --tree").output == expected.joined(separator: "\n") + "\n"
      )
      #expect(try session.require("kvctl ls deep/ | cut -f 2").output == "1\n1300\n511\n512\n513\n")
      #expect(try session.require("kvctl ls users/").output.split(separator: "\n").count == 601)
    }
  }
}

import RoostClient
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests non-interactive use of `kvctl` against a real cluster.
@Suite(.realTime, .hangTimeout) struct ShellTests {
  private static func fields(_ output: String) -> [[String]] {
    output.split(separator: "\n").map { $0.components(separatedBy: "\t") }
  }

  @Test func writesKeysConditionallyAndListsRanges() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let endpoints = servers.endpoints
    for key in ["a/1", "a/2", "b"] {
      #expect(try Kvctl(["put", key, "v \(key)"], endpoints: endpoints).code == 0)
    }
    let listing = try Kvctl(["get", "a/", "--prefix"], endpoints: endpoints)
    #expect(listing.output == "a/1\tv a/1\na/2\tv a/2\n", "\(listing.standardError)")
    #expect(
      try Kvctl(
        ["get", "-r", "", "--from-key", "a/2", "-o", "name", "--reverse"],
        endpoints: endpoints
      ).output
        == "b\na/2\n"
    )
    #expect(try Kvctl(["get", "-r", "", "--count"], endpoints: endpoints).output == "3\n")
    #expect(try Kvctl(["put", "b", "x", "--if-version", "7"], endpoints: endpoints).code == 4)
    let put = try Kvctl(
      ["put", "b", "x", "--if-value", "v b", "--previous", "-o", "json"],
      endpoints: endpoints
    )
    #expect(
      put.code == 0
        && put.output.hasPrefix(
          #"{"revision":5,"version":2,"previous":{"key":"b","value":"v b","#
        ),
      "\(put.output)"
    )
    #expect(try Kvctl(["get", "b", "--at", "4"], endpoints: endpoints).output == "v b")
    let expiringPut = try Kvctl(["put", "s", "x", "--ttl", "0.2"], endpoints: endpoints)
    #expect(expiringPut.code == 0)
    try await eventually { try Kvctl(["get", "s"], endpoints: endpoints).code == 3 }
    let deletion = try Kvctl(["rm", "a/", "--prefix", "--yes"], endpoints: endpoints)
    #expect(deletion.code == 0 && deletion.output.hasPrefix("2 keys deleted"), "\(deletion)")
  }

  @Test func txnReadsFromArgumentsOrStandardInput() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let endpoints = servers.endpoints
    let lines = [
      "if present a", "then put b \"x y\"", "then rm a", "else put a made", "else get a",
    ]
    let first = try Kvctl(["txn"] + lines, endpoints: endpoints)
    #expect(first.code == 4, "\(first.standardError)")
    #expect(first.output == "else\trevision 2\nwritten\tversion 1\nvalue\tmade\n")
    let text = "# a comment\n" + lines.joined(separator: "\n") + "\n"
    let second = try Kvctl(["txn"], endpoints: endpoints, input: text)
    #expect(second.code == 0, "\(second.standardError)")
    #expect(second.output == "then\trevision 3\nwritten\tversion 1\nremoved\t1\n")
    #expect(try Kvctl(["get", "b"], endpoints: endpoints).output == "x y")
    for line in ["when x", "if value a", "then jump a", "if value a ~ b", "then put a \"b"] {
      let result = try Kvctl(["txn", line], endpoints: endpoints)
      #expect(result.code == 2 && result.output.isEmpty, "\(line): \(result.standardError)")
    }
  }

  @Test func reportsLeasesSessionsLocksAndOutcomes() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let endpoints = servers.endpoints
    let grant = try Kvctl(["lease", "grant", "600"], endpoints: endpoints)
    let lease = grant.output.trimmingCharacters(in: .newlines)
    #expect(try Kvctl(["put", "k", "v", "--lease", lease], endpoints: endpoints).code == 0)
    #expect(try Kvctl(["lease", "show", lease], endpoints: endpoints).output == "k\n")
    #expect(try Kvctl(["lease", "renew", lease], endpoints: endpoints).code == 0)
    #expect(try Kvctl(["lease", "list"], endpoints: endpoints).output.hasPrefix("\(lease)\t600\t"))
    #expect(try Kvctl(["lease", "revoke", lease], endpoints: endpoints).code == 0)
    #expect(try Kvctl(["lease", "renew", lease], endpoints: endpoints).code == 3)
    #expect(try Kvctl(["get", "k"], endpoints: endpoints).code == 3)
    let client = try servers.client()
    _ = try await client.acquire("mine")
    let session = try #require(client.session())
    #expect(
      try Kvctl(["session", "list"], endpoints: endpoints).output.hasSuffix("\t\(session)\n")
    )
    #expect(try Kvctl(["holder", "list", "-o", "name"], endpoints: endpoints).output == "mine\n")
    let lock = try Self.fields(Kvctl(["holder", "list", "mine"], endpoints: endpoints).output)
    #expect(lock.first?[0] == "holds" && lock.first?[4] == "exclusive", "\(lock)")
    #expect(
      try Kvctl(["debug", "outcome", "\(session)", "1"], endpoints: endpoints).output
        == "executed\n"
    )
    #expect(
      try Kvctl(["debug", "outcome", "\(session)", "99"], endpoints: endpoints).output
        == "aborted\n"
    )
    #expect(try Kvctl(["holder", "release", "mine"], endpoints: endpoints).code == 2)
    #expect(try Kvctl(["holder", "release", "mine", "--yes"], endpoints: endpoints).code == 0)
    #expect(try Kvctl(["holder", "list", "mine"], endpoints: endpoints).code == 3)
  }

  @Test(.slow) func watchPrintsAllEventsDuringLeaderCrashes() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let endpoints = servers.endpoints
    #expect(try Kvctl(["put", "w/0", "0"], endpoints: endpoints).code == 0)
    let watch = try KvctlProcess(
      ["watch", "w/", "--prefix", "--from", "1", "--limit", "60"],
      endpoints: endpoints
    )
    defer { watch.kill() }
    let writer = try servers.client()
    for index in 1..<60 {
      if index == 20 || index == 40 {
        let leader = try await servers.leader()
        servers.crash(leader)
        try servers.start(leader)
      }
      try await writer.put(Array("w/\(index)".utf8), Array("\(index)".utf8))
    }
    let result = await watch.waitForExit()
    #expect(result.code == 0, "\(result.standardError)")
    let events = Self.fields(result.output)
    #expect(events.map { $0.last } == (0..<60).map { "\($0)" })
    #expect(events.map { $0[1] }.allSatisfy { $0 == "put" })
  }

  @Test(.slow) func listsMembersAndTransfersLeadership() async throws {
    let servers = try await Servers.withStableLeader()
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let target = leader % 3 + 1
    let endpoints = servers.endpoints
    let members = try Self.fields(Kvctl(["member", "list"], endpoints: endpoints).output)
    #expect(members.map { $0[0] } == ["1", "2", "3"] && members.allSatisfy { $0[2] == "voter" })
    let transfer = try Kvctl(["member", "lead", "\(target)"], endpoints: endpoints)
    #expect(transfer.code == 0, "\(transfer.standardError)")
    let newLeader = try await servers.leader()
    #expect(newLeader == target)
  }

  @Test(.slow) func replacesMemberIdempotently() async throws {
    let servers = try await Servers.withStableLeader()
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let oldMember = leader % 3 + 1
    let endpoints = servers.endpoints
    #expect(try Kvctl(["put", "k", "v"], endpoints: endpoints).code == 0)
    try servers.join(4)
    try await eventually { try Kvctl(["status"], endpoints: [servers.endpoint(4)]).code != 5 }
    let arguments = ["member", "replace", "\(oldMember)", servers.endpoint(4), "--yes"]
    let replacement = try Kvctl(arguments, endpoints: endpoints)
    #expect(replacement.code == 0 && replacement.output == "4\n", "\(replacement.standardError)")
    let remainingEndpoints = [leader, 4].map { servers.endpoint($0) }
    let members = try Self.fields(Kvctl(["member", "list"], endpoints: remainingEndpoints).output)
    #expect(Set(members.map { $0[0] }) == Set(["1", "2", "3", "4"]).subtracting(["\(oldMember)"]))
    #expect(members.allSatisfy { $0[2] == "voter" && $0[3] == "voter" }, "\(members)")
    let retry = try Kvctl(arguments, endpoints: remainingEndpoints)
    #expect(retry.code == 0, "replace should be idempotent: \(retry.standardError)")
    let result = try Kvctl(["get", "k"], endpoints: [servers.endpoint(4)])
    #expect(result.output == "v", "\(result.standardError)")
  }
}

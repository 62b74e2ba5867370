import ClusterSupport
import Foundation
import RoostClient
import TestSupport
import Testing

/// Runs every command in kvctl's table with `-o json`, in success and in failure.
@Suite(.realTime, .hangTimeout, Security.skipInSecureMode) struct JSONOutputTests {
  /// A command, the arguments with which it succeeds, and those with which it fails with `code`.
  private struct Case {
    let name: String
    let success: String
    let failure: String
    let code: Int32

    init(_ name: String, _ success: String, failing failure: String, _ code: Int32) {
      self.name = name
      self.success = success
      self.failure = failure
      self.code = code
    }

    /// Creates the case of a command that fails only without a cluster.
    init(_ name: String, _ arguments: String = "") {
      self.init(name, arguments, failing: "\(arguments) --endpoints unix:none", 5)
    }
  }

  private static let keyCases = [
    Case("put", "k v", failing: "k w --if-absent", 4), Case("get", "k", failing: "none", 3),
    Case("ls", "--tree", failing: "--size", 2), Case("incr", "n", failing: "k", 1),
    Case("edit", "k", failing: "''", 2), Case("diff", "k w", failing: "none --from 2", 3),
    Case("history", "k", failing: "none", 3), Case("watch", "k --from 1 -n 2", failing: "", 2),
    Case("export"), Case("import", "keys", failing: "- <<< '{}'", 1),
    Case("txn", "'then get k' 'then get none'", failing: "'then incr k'", 1),
    Case("rm", "n", failing: "-r k", 2),
    Case("lock", "l -- kvctl get k -o json", failing: "l -- /nowhere", 126),
    Case("holder list", "held", failing: "none", 3),
    Case("holder release", "held --yes", failing: "held --yes", 3), Case("session list"),
    Case("lease grant", "60", failing: "soon", 2), Case("lease list"),
    Case("lease show", "$(<lease)", failing: "1", 3),
    Case("lease renew", "$(<lease)", failing: "1", 3),
    Case("lease keep-alive", "$(<lease) > kept & " + stopWhenKept, failing: "1", 3),
    Case("lease revoke", "$(<lease)", failing: "$(<lease)", 3),
  ]

  private static let stopWhenKept = "until [ -s kept ]; do sleep 0.1; done; kill $!; cat kept"

  private static let adminCases = [
    Case("debug outcome", "$(<session) 1", failing: "0 1", 2),
    Case("status"), Case("doctor"), Case("top"), Case("setting list"),
    Case("setting set", "history-retention 1h", failing: "color red", 2),
    Case("setting reset", "history-retention"), Case("backup create", "b", failing: "none/b", 1),
    Case("backup check", "b", failing: "keys", 9), Case("backup list", "", failing: "none", 1),
    Case("upgrade hold"), Case("upgrade list"), Case("upgrade finish", "--yes", failing: "", 2),
    Case("cluster add", "c $ROOST_ENDPOINTS", failing: "'*' a", 2),
    Case("cluster use", "c", failing: "none", 3), Case("cluster list", "", failing: "extra", 2),
    Case("user set", "u read", failing: "u write", 2),
    Case("user grant", "u lock", failing: "v lock", 3),
    Case("user revoke", "u lock", failing: "u lock", 3),
    Case("user check", "u read", failing: "u x", 2),
    Case("user password", "u <<< secret", failing: "u < /dev/null", 2), Case("user list"),
    Case("token create", "u --label t", failing: "u --label t", 1),
    Case("token list", "u", failing: "v", 3),
    Case("token revoke", "u t --yes", failing: "u t --yes", 3),
    Case("auth enable", "", failing: "--token-file none", 11), Case("auth status"),
    Case("user remove", "u --yes", failing: "admin --yes", 1),
    Case("auth disable", "--yes", failing: "", 2),
    Case("cluster remove", "c --yes", failing: "c", 3),
    Case("debug workload", ".", failing: "", 2),
    Case("completion", "zsh", failing: "tcsh", 2), Case("complete", "-- us", failing: "-x", 2),
    Case("help", "get", failing: "gte", 2), Case("version", "", failing: "extra", 2),
  ]

  private static let memberCases = [
    Case("member list"), Case("member add", "$NODE2 --learner", failing: "unix:none", 2),
    Case("member promote", "2", failing: "9", 3),
    Case("member move", "2 $NODE2", failing: "1 $NODE2", 2),
    Case("member replace", "2 --yes", failing: "2", 2), Case("member lead", "1", failing: "x", 2),
    Case("member priority", "2 0", failing: "2 255", 2),
    Case("member demote", "2", failing: "9", 3),
    Case("member remove", "2 --yes", failing: "1 --yes", 4),
  ]

  private static let journalCase = Case("debug journal", "check d1", failing: "check none", 1)
  private static let setupCases = [
    Case("setup", "$NODE1", failing: "$NODE1", 2), Case("init", "", failing: "", 4),
  ]

  @Test func everyCommandPrintsJSONInSuccessAndFailure() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let session = KvctlSession(servers: servers)
    let help = try Self.objects(in: session.require("kvctl help -o json").output)
    let names = (help.first?["commands"] as? [[String: Any]])?.compactMap { $0["name"] as? String }
    let cases = Self.keyCases + Self.adminCases + Self.memberCases
    #expect(names?.sorted() == (cases + Self.setupCases + [Self.journalCase]).map(\.name).sorted())

    let client = try servers.client()
    _ = try await client.acquire("held")
    let id = try #require(client.session())
    try session.write([("a", "1")], to: "keys")
    try session.require("kvctl lease grant 1h > lease && echo \(id) > session && touch stop")
    try servers.join(2)
    try await eventually({ try session.run("kvctl status", through: [servers.endpoint(2)]) }) {
      $0.code == 6
    }
    let variables = "export VISUAL='sed -i s/v/w/' NODE2=\(servers.endpoint(2)); "
    for item in cases { try Self.check(item) { try session.run(variables + $0) } }
    #expect(try session.require("kvctl backup list -o name; ! test -e list").output == "b\n")
    #expect(servers.stop(1) == 0)
    try Self.check(Self.journalCase) { try session.run($0) }

    let workspace = try Workspace()
    try Self.check(Self.setupCases[0]) { try workspace.run("NODE1=\(workspace.address(1)); " + $0) }
    try workspace.start([1])
    try Self.check(Self.setupCases[1], workspace.run)
  }

  private static func check(_ item: Case, _ run: (String) throws -> ShellCommand) throws {
    let success = try run("kvctl \(item.name) -o json \(item.success)")
    // `doctor` reports that the test cluster is insecure or slow.
    let isOK = success.code == 0 || item.name == "doctor" && success.code == 4
    #expect(isOK && success.standardError.isEmpty, "\(item.name): \(success)")
    #expect((try? objects(in: success.output))?.isEmpty == false, "\(item.name): \(success)")

    // Without a timeout, kvctl doesn't wait for an unreachable cluster.
    let prefix = item.code == 5 ? "ROOST_TIMEOUT= " : ""
    let failure = try run(prefix + "kvctl \(item.name) -o json \(item.failure)")
    #expect(failure.code == item.code && failure.output.isEmpty, "\(item.name): \(failure)")
    let errors = (try? objects(in: failure.standardError)) ?? []
    let fields = errors.first as? [String: String] ?? [:]
    let isError = fields["error"] != nil && fields["code"] != nil
    let hasOutcome = ["notExecuted", "unknown"].contains(fields["outcome"])
    #expect(errors.count == 1 && isError && hasOutcome, "\(item.name): \(failure)")
  }

  /// Parses each line as a JSON object.
  private static func objects(in text: String) throws -> [[String: Any]] {
    try text.split(separator: "\n").map { line in
      let object = try JSONSerialization.jsonObject(with: Data(line.utf8)) as? [String: Any]
      guard let object else { throw CocoaError(.coderInvalidValue) }
      return object
    }
  }
}

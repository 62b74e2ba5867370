import Foundation
import RoostCLI
import Testing

@testable import RoostNode
@testable import kvd

/// Tests the options that let all nodes share one command line, config file, or environment.
@Suite struct SharedConfigurationTests {
  private static let pods = "--cluster prod --data-dir d --peers roost-0.roost,roost-1.roost"

  private func parse(
    _ commandLine: String,
    _ environment: [String: String] = [:],
    file: String = ""
  ) throws -> NodeConfiguration {
    let path = "/tmp/roost-\(UUID().uuidString).conf"
    try file.write(toFile: path, atomically: false, encoding: .utf8)
    defer { try? FileManager.default.removeItem(atPath: path) }
    let words = commandLine.split(separator: " ").map(String.init)
    let options = try OptionSources.merge(
      Arguments(words, options: ServerOptions.all),
      environment: environment.merging(["KVD_CONFIG": path]) { $1 }
    )
    return try #require(try ServerArguments.parse(options))
  }

  private func find(
    _ hostName: String,
    in peers: [String],
    local: [String] = [],
    listen: String = ""
  ) -> UInt64? {
    let numbered = peers.enumerated().map { (MemberID(UInt64($0.offset + 1)), $0.element) }
    let lookup = MemberLookup(
      peers: Dictionary(uniqueKeysWithValues: numbered),
      hostName: hostName,
      isLocal: { local.contains($0.host) }
    )
    return (try? lookup.find(listeningOn: HostAddress(listen)))?.id.rawValue
  }

  @Test func derivesMemberIDFromHostName() {
    #expect(find("B", in: ["a", "b", "c"]) == 2)
    #expect(find("b.example.com", in: ["a", "b", "c"]) == 2)
    #expect(find("roost-1", in: ["roost-10.roost", "roost-1.roost"]) == 2)
    #expect(find("kv.west", in: ["kv", "kv.west"]) == 2)
    #expect(find("kv.west", in: ["kv.east", "kv.north"]) == nil)
    #expect(find("10", in: ["10.0.0.1"]) == nil)
  }

  @Test func derivesMemberIDFromAddressIfHostNameIsInconclusive() {
    #expect(find("x", in: ["10.0.0.1", "10.0.0.2"], local: ["10.0.0.2"]) == 2)
    #expect(find("kv", in: ["kv.east", "kv.west"], local: ["kv.west"]) == 2)
    #expect(find("kv", in: ["kv.east", "kv.west"]) == nil)
    #expect(find("a", in: ["a:1", "a:2"], listen: "0.0.0.0:2") == 2)
    #expect(find("x", in: ["127.0.0.1", "127.0.0.2"], listen: "127.0.0.2") == 2)
    #expect(find("x", in: ["127.0.0.1", "127.0.0.2"], local: ["127.0.0.1", "127.0.0.2"]) == nil)
  }

  @Test func staleDNSRecordDoesNotChangePodID() {
    let peers = ["roost-0.roost", "roost-1.roost"]
    #expect(find("roost-1", in: peers, local: ["roost-0.roost"]) == 2)
    #expect(find("roost-4", in: peers, local: ["roost-0.roost"]) == 5)
    #expect(find("other-4", in: peers) == nil)
    #expect(find("roost-1", in: ["roost-0", "roost-2"]) == nil)
  }

  @Test func detectsLocalAddresses() throws {
    #expect(MemberLookup.isLocalAddress(try #require(HostAddress("127.0.0.1"))))
  }

  @Test func initialPodBootstrapsAndLaterPodJoins() throws {
    let initial = try parse("\(Self.pods) --bootstrap --host-name roost-1")
    #expect(initial.id == 2 && initial.startMode == .bootstrap && initial.listen == "[::]:7401")
    #expect(initial.peers == [1: "roost-0.roost:7401", 2: "roost-1.roost:7401"])
    let later = try parse("\(Self.pods) --bootstrap --restore r --host-name roost-2")
    #expect(later.id == 3 && later.startMode == .join && later.listen == "[::]:7401")
    #expect(try parse("\(Self.pods) --host-name roost-1").startMode == .join)
  }

  @Test func clusterNameHasStableID() throws {
    #expect(try parse("\(Self.pods) --id 1").cluster == 0x6754_af96_32a2_745e)
    #expect(try parse("--dev --cluster 5e1f").cluster == 0x5e1f)
  }

  @Test func commandLineOverridesEnvironmentWhichOverridesFile() throws {
    let configuration = try parse(
      "--id 1 --cluster 7",
      ["KVD_ID": "2", "KVD_DATA_DIR": "env", "KVD_JOIN": "true", "KVD_ALLOW_REMOTE": "false"],
      file: "id = 3\ncluster-id = 9\ndata-dir = file\nbootstrap\nallow-remote\nmax-connections = 5"
    )
    #expect(configuration.id == 1 && configuration.cluster == 7)
    #expect(configuration.dataDirectory == "env" && configuration.startMode == .join)
    #expect(!configuration.allowsRemote && configuration.limits.maxConnections == 5)
    #expect(try parse("--dev --allow-remote", ["KVD_ALLOW_REMOTE": "0"]).allowsRemote)
    #expect(try parse("--dev", ["KVD_DATA_DIR": ""]).dataDirectory == "roost-dev")
  }

  @Test func ignoresServiceLinksAndWarnsAboutTypos() throws {
    let environment = [
      "ROOST_PORT": "tcp://10.0.0.1:7401", "ROOST_PEERS": "/cache", "KVD_SERVICE_HOST": "10.0.0.1",
      "KVD_PORT_7401_TCP": "tcp://10.0.0.1:7401", "KVD_VERSION": "1.0", "KVD_TLS_CLIENT": "require",
    ]
    #expect(!OptionSources.hasOptions(in: environment))
    #expect(try parse("--dev", environment).peers == [1: "127.0.0.1:7401"])
    #expect(
      OptionSources.warnings(about: environment)
        == ["ignoring unknown variable KVD_TLS_CLIENT; did you mean KVD_TLS_CLIENTS?"]
    )
  }

  @Test(arguments: ["KVD_BOOTSTRAP", "KVD_MAX_CONNECTIONS", "KVD_CLUSTER_ID"])
  func errorNamesInvalidVariable(name: String) {
    let error = #expect(throws: NodeError.self) { try parse("--dev", [name: "maybe"]) }
    #expect(error?.description.hasPrefix("invalid value 'maybe' for \(name)") == true)
  }

  @Test func resolvesTLSPathsAgainstConfigFile() throws {
    let file = "tls-ca = ca.pem\ntls-key = /node.key"
    let tls = try #require(try parse("--dev --tls-certificate node.pem", file: file).tls)
    #expect([tls.authority, tls.key, tls.certificate] == ["/tmp/ca.pem", "/node.key", "node.pem"])
  }

  private func load(_ text: String, dataDirectory: String? = nil) throws -> NodeConfiguration {
    let path = "/tmp/roost-\(UUID().uuidString).conf"
    try text.write(toFile: path, atomically: false, encoding: .utf8)
    defer { try? FileManager.default.removeItem(atPath: path) }
    return try NodeConfiguration(contentsOfFile: path, dataDirectory: dataDirectory)
  }

  @Test func embeddedNodeReadsConfigFileLikeServer() throws {
    let file = "cluster = prod\npeers = a,b\nhost-name = b\nallow-remote\nelection-timeout = 2s\n"
    var expected = try parse("--data-dir d", file: file)
    expected.frontends = []
    expected.log = nil
    expected.isStandalone = false
    for (line, directory) in [("data-dir = d", nil), ("data-dir = other", "d"), ("", "d")] {
      var loaded = try load(file + line, dataDirectory: directory)
      #expect(loaded.peers == expected.peers)
      // Equal dictionaries may describe their elements in different orders.
      loaded.peers = expected.peers
      #expect("\(loaded)" == "\(expected)")
    }
    let error = #expect(throws: NodeError.self) { try load(file) }
    #expect(error?.description.hasPrefix("--data-dir is missing from /tmp/") == true)
  }

  @Test(arguments: [
    "protocols = native", "http-host = a", "log-format = json", "dev", "check-config", "salvage",
    "unknown", "id = 2", "id = x", "listen = a:1", "listen = 0.0.0.0", "peers = a,,b",
    "peers = 1=a,1=b", "peers = 127.0.0.1,127.0.0.1", "cluster-id = 1", "segment-size = 20MB",
    "heartbeat-interval = 1s", "restore = r", "bump-revision = 1", "join\nbootstrap",
    "tls-key = missing\ntls-ca = missing\ntls-certificate = missing",
  ])
  func embeddedNodeReportsLineOfBadOption(text: String) throws {
    let name = text.prefix { !$0.isWhitespace }
    let others = ["id = 1", "cluster = a", "peers = 127.0.0.1"].filter { !$0.hasPrefix(name) }
    let file = (["# A comment\r", "", text] + others).joined(separator: "\n")
    let error = try #require(throws: NodeError.self) { try load(file, dataDirectory: "d") }
    #expect(error.description.contains(try Regex("--\(name) in /tmp/[^ ]+conf:3")), "\(error)")
  }

  @Test(arguments: [
    "--dev --join", "--dev --peers a", "--dev --cluster a --cluster-id 1", "--dev --cluster 0",
    "--cluster a --data-dir d --join", "--cluster a --data-dir d --id 1 --peers 1=a,b",
    "--cluster a --data-dir d --id 1 --peers 7401",
    "--cluster a --data-dir d --id 2 --peers 1=a",
  ])
  func rejectsConflictingOrIncompleteOptions(commandLine: String) {
    #expect(throws: NodeError.self) { try parse(commandLine) }
  }
}

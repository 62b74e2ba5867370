import Foundation
import RoostCLI
import RoostCodec
import RoostNode
import Testing

@testable import kvd

@Suite struct ServerArgumentsTests {
  /// Parses `options` after adding any required options that are missing.
  ///
  /// Write each option without its leading dashes.
  private func parse(_ options: [String], file: String = "") throws -> NodeConfiguration {
    let path = "/tmp/roost-\(UUID().uuidString).conf"
    try file.write(toFile: path, atomically: false, encoding: .utf8)
    defer { try? FileManager.default.removeItem(atPath: path) }
    let provided = Arguments((options + [file]).map { "--\($0)" }, options: ServerOptions.all)
    let required = ["id", "cluster-id", "data-dir", "tls-ca", "tls-certificate", "tls-key"]
    let missing = required.filter { !provided.has($0) }
      .filter { $0 != "cluster-id" || !provided.has("cluster") }.map { "\($0)=1" }
    let startMode =
      provided.has("restore-until")
      ? ["bootstrap", "restore=r", "peers=1=a:1"]
      : provided.has("bootstrap") && !provided.has("join") ? ["peers=1=a:1"] : ["join"]
    let argv = (options + missing + startMode + ["config=\(path)"]).map { "--\($0)" }
    let commandLine = Arguments(argv, options: ServerOptions.all)
    let merged = try OptionSources.merge(commandLine, environment: [:])
    return try #require(try ServerArguments.parse(merged))
  }

  private func describe(_ options: String..., file: String = "") throws -> String {
    String(reflecting: try parse(options, file: file))
  }

  @Test func revisionBumpRequiresRestore() throws {
    let mode = try parse(["bootstrap", "restore=r", "bump-revision=5"]).startMode
    #expect(mode == .restore(from: "r", revisionBump: 5))
    #expect(throws: NodeError.self) { try parse(["bump-revision=5"]) }
  }

  @Test(arguments: [
    "found": "bootstrap",
    "moved": "allow-moved-data",
    "data=d": "data-dir=d",
    "cluster=c1": "cluster-id=c1",
    "until=t": "restore-until=t",
    "keep-log=2d": "log-retention=48h",
    "heartbeat=20": "heartbeat-interval=20ms",
    "election=2000": "election-timeout=2s",
    "hello-ms=1500": "handshake-timeout=1.5s",
    "frame-ms=60000": "frame-timeout=1m",
    "outbox-kb=1024": "max-send-buffer=1MiB",
    "memory-mb=2048": "max-memory=2GiB",
    "snapshot-mb=1": "snapshot-threshold=1MiB",
    "segment-mb=16": "segment-size=16MiB",
    "connections=7": "max-connections=7",
    "watches=7": "max-watches=7",
    "no-spin": "no-busy-poll",
    "tls-authority=/a": "tls-ca=/a",
    "tls-member-authority=/a": "tls-peer-ca=/a",
  ])
  func legacyFlagBehavesLikeItsReplacement(old: String, new: String) throws {
    let expected = try describe(new)
    #expect(try describe() != expected)
    for spelling in [old, new] {
      #expect(try describe(spelling) == expected)
      #expect(try describe(file: spelling) == expected)
      // The command line overrides a different value in the file.
      let other = spelling.replacing("=", with: "=1")
      #expect(try describe(old, file: other) == expected)
      #expect(try describe(new, file: other) == expected)
    }
  }

  @Test func acceptsRecoverAndLogAliases() throws {
    var arguments = Arguments(["--recover", "--log", "json"], options: ServerOptions.all)
    #expect(arguments.has("force-new-cluster"))
    #expect(try arguments.string("log-format") == "json")
  }

  @Test func defaultsMatchEmbeddedNode() throws {
    let configuration = try parse([])
    #expect("\(configuration.limits) \(configuration.timing)" == "\(NodeLimits()) \(NodeTiming())")
  }

  @Test(arguments: [
    "": "http etcd redis", "protocols = native": "", "protocols = redis , http": "http redis",
  ])
  func protocolsOptionSelectsFrontends(file: String, expected: String) throws {
    let names = try parse([], file: file).frontends.map(\.signature.rawValue)
    #expect(names.joined(separator: " ") == expected)
  }

  @Test(arguments: [
    "memory-mb=1,5", "heartbeat=0.1", "segment-size=8MiB",
    "protocols=", "protocols=http,", "protocols=grpc", "max-memory=64", "election-timeout=300",
    "segment-size=20MB", "memory-mb=18446744073709551615", "recover", "yes", "config=other",
    "found\nbootstrap",
  ])
  func rejectsInvalidConfigFile(file: String) {
    let error = #expect(throws: NodeError.self) { try parse([], file: file) }
    #expect(error.map(ServerArguments.exitCode) == 64)
  }

  @Test func helpFitsEightyColumns() {
    for text in [ServerOptions.help, ServerOptions.introduction] {
      #expect(text.split(separator: "\n").allSatisfy { $0.count <= 80 })
    }
  }
}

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
      provided.has("bootstrap") && !provided.has("join") ? ["peers=1=a:1"] : ["join"]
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
    #expect(mode == .restore(from: "r", options: .init(revisionBump: 5)))
    #expect(throws: NodeError.self) { try parse(["bump-revision=5"]) }
    let recovery = Arguments(["--force-new-cluster"], options: ServerOptions.all)
    #expect(throws: NodeError.self) {
      try OptionSources.merge(recovery, environment: ["KVD_BUMP_REVISION": "5"])
    }
  }

  @Test(arguments: [
    "bootstrap", "allow-moved-data", "data-dir=d", "cluster-id=c1",
    "heartbeat-interval=20ms", "election-timeout=2s", "handshake-timeout=1.5s",
    "frame-timeout=1m", "max-send-buffer=1MiB", "max-storage-quota=2GiB", "snapshot-threshold=1MiB",
    "segment-size=16MiB", "max-connections=7", "no-busy-poll", "tls-ca=/a",
    "tls-peer-ca=/a", "scrub-interval=2h",
  ])
  func optionHasSameEffectInConfigFile(option: String) throws {
    let expected = try describe(option)
    #expect(try describe() != expected)
    #expect(try describe(file: option) == expected)
    // The command line overrides a different value in the file.
    #expect(try describe(option, file: option.replacing("=", with: "=1")) == expected)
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
    "max-storage-quota=1,5GiB", "heartbeat-interval=0.1ms", "segment-size=8MiB",
    "protocols=", "protocols=http,", "protocols=grpc", "max-storage-quota=64",
    "election-timeout=300",
    "segment-size=20MB", "max-storage-quota=18446744073709551615MiB", "force-new-cluster", "yes",
    "config=other", "bootstrap\nbootstrap",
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

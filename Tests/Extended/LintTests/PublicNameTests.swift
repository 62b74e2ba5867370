import Foundation
import TestSupport
import Testing

/// Checks that an application can use every public type without a module prefix.
///
/// Each test compiles a file that names all of the types, as a module outside this package.
@Suite(.hangTimeout) struct PublicNameTests {
  private static let toolchainModules = [
    "Dispatch", "Foundation", "FoundationNetworking", "Observation", "Synchronization", "Testing",
  ]
  private static let products = [
    "RoostClient", "RoostEtcd", "RoostFoundation", "RoostHTTP", "RoostNode", "RoostRecipes",
    "RoostRedis", "RoostTesting", "RoostValues",
  ]

  /// Returns the names of the top-level public types that the products expose.
  private static func publicTypeNames() throws -> [String] {
    let declaration =
      #/(?:@\S+ )*public (?:\w+ )*?(?:actor|class|enum|protocol|struct|typealias) (\w+)/#
    let names = try SourceFile.all(in: "Sources")
      .flatMap { $0.code(containing: "public ") }
      .filter { !$0.hasPrefix(" ") }
      .compactMap { line in line.prefixMatch(of: declaration).map { String($0.1) } }
    try #require(names.contains("ClusterClient") && names.count > 50)
    return names
  }

  /// Type-checks a file that imports `modules` and uses `names`, and returns the diagnostics.
  private static func diagnostics(
    using names: [String],
    importing modules: [String]
  ) throws
    -> String
  {
    let file = FileManager.default.temporaryDirectory.appending(path: "roost-\(UUID()).swift")
    defer { try? FileManager.default.removeItem(at: file) }
    let lines =
      toolchainModules.map { "#if canImport(\($0))\nimport \($0)\n#endif" }
      + modules.map { "import \($0)" } + names.map { "typealias Alias\($0) = \($0)" }
    try lines.joined(separator: "\n").write(to: file, atomically: false, encoding: .utf8)
    let moduleMaps = ["CAssets", "CChecksum", "CJobHook", "CSystem"].flatMap {
      ["-Xcc", "-fmodule-map-file=\(buildDirectory)/Roost\($0).build/module.modulemap"]
    }
    let compiler = Process()
    let pipe = Pipe()
    compiler.executableURL = URL(fileURLWithPath: "/usr/bin/env")
    compiler.arguments =
      ["swiftc", "-typecheck", "-diagnostic-style", "llvm", "-I", "\(buildDirectory)/Modules"]
      + moduleMaps + [file.path]
    compiler.standardError = pipe
    try compiler.run()
    let output = try pipe.fileHandleForReading.readToEnd() ?? Data()
    compiler.waitUntilExit()
    return String(decoding: output, as: UTF8.self)
  }

  @Test func publicTypesAreUnambiguousBesideFoundation() throws {
    #expect(try Self.diagnostics(using: Self.publicTypeNames(), importing: Self.products) == "")
  }

  @Test func publicTypesAvoidNamesOfServerLibraries() throws {
    let taken: Set = [
      "ClientError", "RequestID", "Queue", "RetryPolicy", "Lock", "Cluster", "Leadership", "Client",
      "SessionID", "Logger", "LogLevel", "Service", "Span", "Counter", "Gauge", "Timer", "Request",
      "Relation",
    ]
    #expect(taken.intersection(try Self.publicTypeNames()) == [])
  }

  /// A type that hides one in the standard library isn't ambiguous, but it breaks existing code.
  @Test func publicTypesDoNotHideToolchainTypes() throws {
    let knownClashes = ["Mirror", "Operation", "DispatchQueue"]
    let names = try Self.publicTypeNames() + knownClashes
    let output = try Self.diagnostics(using: names, importing: [])
    #expect(names.filter { !output.contains("cannot find type '\($0)' in scope") } == knownClashes)
  }
}

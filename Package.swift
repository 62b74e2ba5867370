// swift-tools-version: 6.3

import PackageDescription

#if canImport(Darwin)
import Darwin
#else
import Glibc
#endif

/// The compiler settings that CI adds by setting `ROOST_STRICT`.
///
/// They aren't the default because a newer compiler may add warnings.
let strictSettings: [SwiftSetting] = [.treatAllWarnings(as: .error)]

// Debug builds compile a whole module at a time, because per-file compilation doesn't rebuild a
// file when the layout of a nested struct changes. The Swift Build engine, which Xcode and later
// toolchains use, rejects these flags. Sources/Tools/cluster/build.sh repeats the condition.
#if os(Linux) && compiler(<6.4)
let wholeModuleSettings: [SwiftSetting] = [
  .unsafeFlags(
    [
      "-wmo", "-num-threads", "2", "-disable-batch-mode",
      // Otherwise, a second process type-checks the module and expands its macros again.
      "-no-emit-module-separately-wmo",
    ],
    .when(configuration: .debug)
  )
]
#else
let wholeModuleSettings: [SwiftSetting] = []
#endif

/// The compiler settings shared by all Swift targets.
let settings: [SwiftSetting] =
  [
    .swiftLanguageMode(.v6),
    .enableUpcomingFeature("ExistentialAny"),
    .enableUpcomingFeature("InternalImportsByDefault"),
    .enableUpcomingFeature("MemberImportVisibility"),
    .enableUpcomingFeature("NonisolatedNonsendingByDefault"),
    .strictMemorySafety(),
    .define("EXPENSIVE_CHECKS", .when(traits: ["ExpensiveChecks"])),
    .define("INJECTED_BUGS", .when(configuration: .debug)),
    .define("INJECTED_BUGS", .when(traits: ["InjectedBugs"])),
  ] + wholeModuleSettings + (Context.environment["ROOST_STRICT"] == nil ? [] : strictSettings)

/// Returns dependencies on the named targets, adding the `Roost` prefix to library names.
///
/// The prefix prevents collisions with the modules of an app that embeds Roost.
func dependencies(_ names: [String]) -> [Target.Dependency] {
  names.map { name in
    let isLibrary = name.first?.isUppercase == true && !name.hasSuffix("Support")
    return .target(name: isLibrary ? "Roost" + name : name)
  }
}

/// Declares a library at `Sources/<layer>/<module>`.
func library(_ path: String, _ uses: String...) -> Target {
  .target(
    name: "Roost" + path.split(separator: "/")[1],
    dependencies: dependencies(uses),
    path: "Sources/" + path,
    swiftSettings: settings
  )
}

func cLibrary(_ path: String, exclude: [String] = []) -> Target {
  .target(name: "Roost" + path.split(separator: "/")[1], path: "Sources/" + path, exclude: exclude)
}

func program(_ path: String, _ uses: String...) -> Target {
  .executableTarget(
    name: String(path.split(separator: "/")[1]),
    dependencies: dependencies(uses),
    path: "Sources/" + path,
    swiftSettings: settings
  )
}

/// Declares helpers for both tiers of tests at `Tests/<path>`.
///
/// They form a regular target, because Swift Build rejects dependencies on a test target.
func testSupport(_ name: String, at path: String, _ uses: String...) -> Target {
  .target(
    name: name,
    dependencies: dependencies(uses),
    path: "Tests/" + path,
    swiftSettings: settings
  )
}

/// Declares a test target at `Tests/<path>`.
func tests(_ name: String, _ uses: [String], path: String, exclude: [String] = []) -> Target {
  .testTarget(
    name: name,
    dependencies: dependencies(uses),
    path: "Tests/" + path,
    exclude: exclude,
    swiftSettings: settings
  )
}

/// Declares the unit tests of `module`, which may also import the modules in `uses`.
func unitTests(_ module: String, _ uses: String..., exclude: [String] = []) -> Target {
  let name = module + "Tests"
  return tests(name, [module, "TestSupport"] + uses, path: "Unit/" + name, exclude: exclude)
}

/// Declares tests that `swift test` builds only on request.
func extendedTests(_ subject: String, _ uses: String..., exclude: [String] = []) -> Target {
  let name = subject + "Tests"
  return tests(name, ["TestSupport"] + uses, path: "Extended/" + name, exclude: exclude)
}

let package = Package(
  name: "roost",
  // The first macOS version with InlineArray and Array.span. Linux is also supported.
  platforms: [.macOS(.v26)],
  products: [
    .library(name: "RoostNode", targets: ["RoostNode"]),
    .library(name: "RoostValues", targets: ["RoostValues"]),
    .library(name: "RoostFoundation", targets: ["RoostFoundation"]),
    .library(name: "RoostClient", targets: ["RoostClient"]),
    .library(name: "RoostHTTP", targets: ["RoostHTTP"]),
    .library(name: "RoostEtcd", targets: ["RoostEtcd"]),
    .library(name: "RoostRedis", targets: ["RoostRedis"]),
    .library(name: "RoostRecipes", targets: ["RoostRecipes"]),
    .library(name: "RoostTesting", targets: ["RoostTesting"]),
    .executable(name: "kvd", targets: ["kvd"]),
    .executable(name: "kvctl", targets: ["kvctl"]),
    .executable(name: "kvsim", targets: ["kvsim"]),
    .executable(name: "kvbench", targets: ["kvbench"]),
  ],
  traits: [
    .trait(name: "ExpensiveChecks", description: "Enables O(n) invariant checks."),
    .trait(name: "InjectedBugs", description: "Allows injecting bugs to validate the tests."),
  ],
  targets: [
    // A module may import the modules listed here and their dependencies.
    cLibrary("Support/CChecksum"),
    cLibrary("Support/CSystem"),
    library("Support/Libc"),
    library("Support/Base", "CChecksum"),
    library("Support/Platform", "CSystem", "Libc"),
    library("Support/Options", "Base", "Platform"),

    library("Consensus/Raft", "Base"),
    library("Consensus/Journal", "Raft"),

    library("API/Wire", "Base"),
    library("API/Values", "Base"),
    library("API/Foundation", "Values"),
    library("API/Reports", "Wire"),

    library("Engine/Store", "Wire", "Values"),
    library("Engine/Replica", "Raft", "Store"),
    library("Engine/Storage", "Journal", "Replica"),
    library("Engine/Codec", "Wire"),
    library("Engine/Server", "Codec", "Storage"),

    library("Offline/Restore", "Storage"),
    library("Offline/EtcdSnapshot", "Restore"),

    cLibrary("Frontends/CAssets", exclude: ["Assets"]),
    library("Frontends/HTTP", "Codec", "Reports", "CAssets"),
    library("Frontends/Etcd", "HTTP"),
    library("Frontends/Redis", "Codec"),

    library("Runtime/Disk", "EtcdSnapshot", "Platform"),
    library("Runtime/Node", "Server", "Disk", "Client", "Reports", "Options"),

    library("Clients/ClientCore", "Wire"),
    library("Clients/Client", "ClientCore", "Values", "Platform"),
    library("Clients/Recipes", "Client"),

    library("Verification/Simulation", "Server", "EtcdSnapshot", "ClientCore", "Reports"),
    library("Verification/ModelChecker", "Raft"),
    library("Verification/Fuzzer", "Server", "EtcdSnapshot"),
    cLibrary("Verification/CJobHook"),
    library("Verification/Testing", "Simulation", "Client", "CJobHook"),

    library("Tools/CLI", "Options"),
    program("Tools/kvd", "Node", "HTTP", "Etcd", "Redis", "CLI"),
    program("Tools/kvctl", "Client", "Disk", "Reports", "CLI"),
    program("Tools/kvsim", "Simulation", "ModelChecker", "Fuzzer", "HTTP", "Etcd", "Redis", "CLI"),
    program("Tools/kvbench", "Node", "CLI"),

    testSupport("TestSupport", at: "Support", "HTTP", "Platform", "Store"),
    testSupport(
      "ClusterSupport",
      at: "ClusterSupport",
      "TestSupport",
      "Client",
      "Etcd",
      "Redis",
      "Simulation"
    ),

    // The quick tier.
    unitTests("Base"),
    unitTests("Platform", "CLI"),
    unitTests("Raft", exclude: ["Scenarios"]),
    unitTests("Journal", "Simulation", exclude: ["Fixtures", "Scenarios"]),
    unitTests("Wire"),
    unitTests("Values", "Foundation"),
    unitTests("Reports"),
    unitTests("Store", exclude: ["Scenarios"]),
    unitTests("Replica"),
    unitTests("Codec"),
    unitTests("Server"),
    unitTests("HTTP", exclude: ["Transcripts"]),
    unitTests("Etcd", exclude: ["Transcripts"]),
    unitTests("Redis", exclude: ["Transcripts"]),
    unitTests("Disk"),
    unitTests("ClientCore"),
    unitTests("Recipes", "Store"),
    unitTests("CLI"),
    unitTests("kvd"),
    unitTests("kvctl"),
    tests(
      "SmokeTests",
      ["ClusterSupport", "Recipes", "Testing", "kvctl", "kvd"],
      path: "Smoke",
      exclude: ["Transcripts"]
    ),

    // The extended tier.
    extendedTests("ServerIntegration", "Etcd", "Fuzzer", "Redis", "Simulation"),
    extendedTests("Node", "Node", "Etcd", "Redis", "kvctl", "trapnode"),
    extendedTests("Testing", "Testing", "Node", "Recipes"),
    extendedTests("Simulation", "ClusterSupport", exclude: ["Replays"]),
    extendedTests("EndToEnd", "ClusterSupport", "Recipes", "kvctl", "kvd"),
    extendedTests("ModelChecker", "ModelChecker"),
    extendedTests("Fuzzer", "Fuzzer", "Etcd", "Redis", "kvd", "kvsim"),
    extendedTests("kvbench", "kvbench"),
    extendedTests(
      "Lint",
      "Node",
      "Etcd",
      "Redis",
      "Recipes",
      "Testing",
      "Foundation",
      exclude: ["invariants.txt"]
    ),
    .executableTarget(
      name: "trapnode",
      dependencies: dependencies(["Node"]),
      path: "Tests/Extended/TrapNode",
      swiftSettings: settings
    ),
    .executableTarget(
      name: "incidentapp",
      dependencies: dependencies(["Recipes"]),
      path: "Tests/Extended/IncidentApp",
      swiftSettings: settings
    ),
  ]
)

// kvctl mostly waits for the network, and -Osize compiles faster than -O. It still needs some
// optimization for export, import, and the demo workload.
for target in package.targets where target.name == "kvctl" {
  target.swiftSettings?.append(.unsafeFlags(["-Osize"], .when(configuration: .release)))
}

// kvbench relies on Linux's process statistics, and the tests of real files, sockets, and processes
// rely on its system calls and commands.
#if os(macOS)
let linuxOnlyPaths = [
  "Sources/Tools/kvbench", "Tests/ClusterSupport", "Tests/Extended", "Tests/Smoke",
  "Tests/Unit/DiskTests", "Tests/Unit/PlatformTests",
]
package.products.removeAll { $0.name == "kvbench" }
for path in linuxOnlyPaths { package.targets.removeAll { $0.path?.hasPrefix(path) == true } }
#endif

// The fuzzer is opt-in because libFuzzer provides its own `main`. See Docs/CONTRIBUTING.md.
if Context.environment["ROOST_FUZZER"] != nil {
  package.targets.append(
    .executableTarget(
      name: "kvfuzz",
      dependencies: dependencies(["Etcd", "Fuzzer", "Libc", "Redis", "Simulation"]),
      path: "Tests/Fuzzing",
      exclude: ["fuzz.sh", "http.dict", "leak-sanitizer.txt", "thread-sanitizer.c"],
      swiftSettings: settings + [.unsafeFlags(["-parse-as-library"])]
    )
  )
}

/// Returns the names of the direct and indirect dependencies of `target`.
@MainActor func transitiveDependencies(of target: Target) -> Set<String> {
  var names: Set<String> = []
  var unvisited = [target]
  while let next = unvisited.popLast() {
    for case .targetItem(let name, _) in next.dependencies where names.insert(name).inserted {
      unvisited += package.targets.filter { $0.name == name }
    }
  }
  return names
}

// SwiftPM rebuilds a target only when a declared dependency changes. If a struct in an indirect
// dependency gained a property, the program would link two layouts of it and corrupt memory.
for target in package.targets {
  target.dependencies = transitiveDependencies(of: target).sorted().map { .target(name: $0) }
}

// ROOST_ONLY limits the build to the listed targets, of either tier, and their dependencies. For
// example: ROOST_ONLY=RaftTests,JournalTests swift test
if let only = Context.environment["ROOST_ONLY"], !only.isEmpty {
  var selected = Set(only.split(separator: ",").map(String.init))
  let names = package.targets.map(\.name).sorted()
  if let unknown = selected.subtracting(names).min() {
    print("error: unknown target '\(unknown)' in ROOST_ONLY")
    print("valid targets: \(names.joined(separator: ", "))")
    // `fatalError` would bury the message under a crash report.
    exit(1)
  }
  for target in package.targets where selected.contains(target.name) {
    selected.formUnion(transitiveDependencies(of: target))
  }
  package.targets.removeAll { !selected.contains($0.name) }
  package.products = []
} else if Context.environment["ROOST_EXTENDED_TESTS"] != "1" {
  // The variable must not affect any compiler flag, or setting it would rebuild the quick tier.
  package.targets.removeAll { $0.path?.hasPrefix("Tests/Extended/") == true }
}

import RoostCLI
import RoostFuzzer
import RoostPlatform

/// Runs the whole-node fuzzer on consecutive seeds.
enum FuzzCommand: Subcommand {
  static let name = "fuzz"
  static let summary = "Send generated requests from hostile clients to a real cluster"
  static let optionTable: [Option] = [
    Option(
      "protocol",
      .choice(FuzzProtocol.allCases.map(\.rawValue)),
      help: "Protocol of most connections (default: an even mix)"
    ),
    Option("seed", .integer(0...UInt64(Int.max)), help: "Run only this seed"),
    .firstSeed,
    Option("seeds", .integer(1...UInt64(Int.max)), help: "Maximum number of seeds"),
    Option("minutes", .integer(1...100_000), default: "1", help: "Time limit"),
    Option("turn-ms", .integer(1...1_000_000), default: "100", help: "CPU time limit for a stall"),
    Option("memory-mib", .integer(64...1 << 20), default: "512", help: "Memory limit of each node"),
    Option("keep-going", help: "Continue after a seed fails"),
  ]

  static let usage = """
    usage: kvsim fuzz [OPTIONS]

    Starts three nodes per seed with the kvd next to kvsim. Needs Linux and openssl.
    Exits with 1 if any seed fails. In a debug build, raise --turn-ms.
    """

  static func run(_ options: inout Arguments) throws(UsageError) -> Int32 {
    let focus = try options.value(of: "protocol").flatMap { FuzzProtocol(rawValue: $0) }
    let onlySeed = try options.number(of: "seed")
    if onlySeed != nil, options.has("from") || options.has("seeds") {
      throw UsageError("--seed can't be combined with --from or --seeds")
    }
    let firstSeed = try options.firstSeed
    let seedCount = try options.number(of: "seeds") ?? UInt64(Int.max)
    let seeds = onlySeed.map { $0..<$0 + 1 } ?? firstSeed..<firstSeed + seedCount
    let deadline = HostEnvironment.elapsedSeconds + Double(try options.integer("minutes")) * 60
    let limits = FuzzLimits(
      stallNanoseconds: try options.unsigned("turn-ms") * 1_000_000,
      byteCount: try options.unsigned("memory-mib") << 20
    )
    Process.raiseDescriptorLimit()

    var totals = Totals()
    for seed in seeds {
      let plan = FuzzPlan(seed: seed, focus: focus)
      print("seed \(seed): \(plan.scenario), values up to \(plan.scale >> 10) KiB")
      HostEnvironment.flush()
      var report = try run(plan, limits)
      // The kernel charges a thread for some work that isn't its own, such as reclaiming memory.
      // A leader also steps down if other processes stall its disk.
      if !report.violations.isEmpty, Set(report.violations.keys).isSubset(of: [.stall, .election]) {
        print("  repeating to confirm: \(report.violations.values.joined(separator: "; "))")
        report = try run(plan, limits)
      }
      totals.add(report, of: plan)
      guard totals.failureCount == 0 || options.has("keep-going"),
        HostEnvironment.elapsedSeconds < deadline
      else { break }
    }
    totals.printSummary()
    return totals.failureCount == 0 ? 0 : 1
  }

  private static func run(_ plan: FuzzPlan, _ limits: FuzzLimits) throws(UsageError) -> FuzzReport {
    // If the shell found kvsim in `PATH`, it finds kvd there too.
    let path = CommandLine.arguments[0]
    let directory = path.lastIndex(of: "/").map { path[...$0] } ?? ""
    do {
      let nodes = try NodeProcess.startCluster(
        executable: "\(directory)kvd",
        options: plan.nodeOptions,
        byteCount: limits.byteCount
      )
      return Fuzzer(plan, targets: nodes, limits: limits).run()
    } catch {
      throw error as? UsageError ?? UsageError("\(error)")
    }
  }

  private struct Totals {
    private(set) var failureCount = 0
    private var seedCount = 0
    private var requests: [FuzzProtocol: Int] = [:]
    private var successes: [FuzzProtocol: Int] = [:]
    private var slowest: (nanoseconds: UInt64, seed: UInt64) = (0, 0)
    private var largest: (byteCount: UInt64, seed: UInt64) = (0, 0)

    /// Adds a run to the totals and prints its violations.
    mutating func add(_ report: FuzzReport, of plan: FuzzPlan) {
      seedCount += 1
      requests.merge(report.requestCounts, uniquingKeysWith: +)
      successes.merge(report.successCounts, uniquingKeysWith: +)
      if report.longestStall > slowest.nanoseconds { slowest = (report.longestStall, plan.seed) }
      if report.peakByteCount > largest.byteCount { largest = (report.peakByteCount, plan.seed) }
      guard !report.violations.isEmpty else { return }
      failureCount += 1
      for kind in FuzzReport.Violation.allCases {
        if let message = report.violations[kind] { print("  violation: \(kind): \(message)") }
      }
      let focus = plan.focus.map { " --protocol \($0)" } ?? ""
      print("  reproduce with: kvsim fuzz\(focus) --seed \(plan.seed)")
    }

    func printSummary() {
      for kind in FuzzProtocol.allCases {
        print("\(kind): \(requests[kind] ?? 0) requests, \(successes[kind] ?? 0) succeeded")
      }
      print("longest stall: \(slowest.nanoseconds / 1000) µs of CPU, in seed \(slowest.seed)")
      print("most memory: \(largest.byteCount >> 20) MiB, in seed \(largest.seed)")
      print("\(seedCount) seeds, \(failureCount) failed")
    }
  }
}

import RoostCLI
import RoostSimulation
import RoostLibc

/// Many runs, on several cores.
enum SwarmCommand: Subcommand {
  static let name = "swarm"
  static let summary = "Simulate many seeds until a time limit"
  static let optionTable: [Option] = [
    Option("minutes", .integer(0...100_000), default: "1", help: "Time limit"),
    Option("seeds", .integer(1...UInt64(Int.max)), help: "Maximum number of seeds"),
    .jobs,
    Option(
      "from",
      .integer(0...UInt64(Int.max / 2)),
      help: "First seed (default: derived from the clock)"
    ),
    .seconds(default: 60),
    .bug,
    Option("machine", help: "Run only seeds that use an application state machine"),
    Option("keep-going", aliases: ["go-on"], help: "Continue after a seed fails"),
    Option("compare", help: "Also run each seed without --bug, and count the runs that differ"),
    // The index of a worker process, passed by its parent.
    Option("part", .integer(0...1000), help: nil),
    // Accepted for compatibility and ignored.
    Option("of", .text("N"), help: nil),
  ]

  static let usage = """
    usage: kvsim swarm [OPTIONS]

    Reports failing seeds, fault counts, and rare conditions that were never
    reached. A crash counts as a failure. Exits with 1 if any seed fails.
    """

  static func run(_ options: inout Arguments) throws(UsageError) -> Int32 {
    let minutes = try options.integer("minutes")
    let jobs = try options.integer("jobs")
    let clock = UInt64(bitPattern: Int64(RoostLibc.time(nil)))
    let first = try options.number(of: "from") ?? (clock % 1_000_000) * 100_000
    var work = SwarmWork(
      first: first,
      step: 1,
      seconds: UInt64(try options.integer("seconds"))
    )
    if options.has("seeds") { work.seedLimit = try options.integer("seeds") }
    work.goesOn = options.has("keep-going")
    work.compares = options.has("compare")
    work.bug = try options.value(of: "bug")
    work.needsMachine = options.has("machine")
    work.end = HostEnvironment.seconds + Double(minutes) * 60
    guard let part = try options.number(of: "part") else {
      return SwarmParent(work, jobs: jobs).run()
    }
    // A child: every so many seeds are its own, and it prints lines for its parent to read.
    work.step = UInt64(jobs)
    work.first += part
    return work.run()
  }
}

/// The seeds that one process goes through.
struct SwarmWork {
  var first: UInt64
  var step: UInt64
  var seconds: UInt64
  var seedLimit = Int.max
  var goesOn = false
  /// Whether each seed runs without the bug too, to see whether that changes anything.
  var compares = false
  var bug: String?
  /// Whether seeds are passed over whose clients use no state machine of the application.
  var needsMachine = false
  var end = 0.0

  func plan(_ seed: UInt64) -> SimulationPlan {
    var plan = SimulationPlan(seed: seed, length: seconds * 1_000_000_000)
    plan.bug = bug.flatMap { InjectedBug($0) }
    return plan
  }

  /// Prints one line a seed, in words with tabs between them.
  func run() -> Int32 {
    var seed = first
    var count = 0
    var result: Int32 = 0
    while HostEnvironment.seconds < end, count < seedLimit {
      guard !needsMachine || plan(seed).workload.machine > 0 else {
        seed += step
        continue
      }
      print("seed\t\(seed)")
      fflush(nil)
      let report = SimulatedCluster(plan(seed), frontends: allFrontends).run()
      print(line(report))
      if compares {
        var plain = plan(seed)
        plain.bug = nil
        let isChanged =
          SimulatedCluster(plain, frontends: allFrontends).run().fingerprint != report.fingerprint
        print(isChanged ? "changed" : "same")
      }
      for violation in report.violations { print("found\t\(violation.kind)\t\(violation.text)") }
      fflush(nil)
      if !report.passed {
        result = 1
        guard goesOn else { break }
      }
      seed += step
      count += 1
    }
    return result
  }

  private func line(_ report: SimulationReport) -> String {
    var words = ["done", "\(report.virtualTime)", "\(report.callCount)", "\(report.undecidedKeys)"]
    words += report.faults.sorted { $0.key < $1.key }.map { "fault=\($0.key)=\($0.value)" }
    words += report.marks.sorted { $0.key < $1.key }.map { "mark=\($0.key)=\($0.value)" }
    return words.joined(separator: "\t")
  }
}

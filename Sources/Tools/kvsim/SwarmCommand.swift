import RoostCLI
import RoostSimulation
import RoostLibc

/// Runs many seeds in parallel worker processes.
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
    let unixTime = UInt64(bitPattern: Int64(RoostLibc.time(nil)))
    let firstSeed = try options.number(of: "from") ?? (unixTime % 1_000_000) * 100_000
    var job = SwarmJob(
      firstSeed: firstSeed,
      seedStride: 1,
      seconds: UInt64(try options.integer("seconds"))
    )
    if options.has("seeds") { job.seedLimit = try options.integer("seeds") }
    job.continuesAfterFailure = options.has("keep-going")
    job.comparesWithBaseline = options.has("compare")
    job.bug = try options.bug
    job.requiresStateMachine = options.has("machine")
    job.deadline = HostEnvironment.elapsedSeconds + Double(minutes) * 60
    guard let workerIndex = try options.number(of: "part") else {
      return SwarmCoordinator(job, jobs: jobs).run()
    }
    // This process is a worker. It runs its share of the seeds and prints results for the parent.
    job.seedStride = UInt64(jobs)
    job.firstSeed += workerIndex
    return job.run()
  }
}

/// The seeds and options for one worker process.
struct SwarmJob {
  var firstSeed: UInt64
  var seedStride: UInt64
  var seconds: UInt64
  var seedLimit = Int.max
  var continuesAfterFailure = false
  /// Whether to also run each seed without the bug, to see if the bug affects the run.
  var comparesWithBaseline = false
  var bug: String?
  /// Whether to skip seeds that don't use an application state machine.
  var requiresStateMachine = false
  var deadline = 0.0

  func plan(_ seed: UInt64) -> SimulationPlan {
    var plan = SimulationPlan(seed: seed, duration: seconds * 1_000_000_000)
    plan.bug = bug.flatMap { InjectedBug($0) }
    return plan
  }

  /// Runs the seeds, prints the results as tab-separated lines, and returns the exit code.
  func run() -> Int32 {
    var seed = firstSeed
    var count = 0
    var exitCode: Int32 = 0
    while HostEnvironment.elapsedSeconds < deadline, count < seedLimit {
      guard !requiresStateMachine || plan(seed).workload.applicationCalls > 0 else {
        seed += seedStride
        continue
      }
      print("seed\t\(seed)")
      fflush(nil)
      let report = SimulatedCluster(plan(seed), frontends: allFrontends).run()
      print(resultLine(report))
      if comparesWithBaseline {
        var baseline = plan(seed)
        baseline.bug = nil
        let isChanged =
          SimulatedCluster(baseline, frontends: allFrontends).run().fingerprint
          != report.fingerprint
        print(isChanged ? "changed" : "same")
      }
      for violation in report.violations { print("found\t\(violation.kind)\t\(violation.message)") }
      fflush(nil)
      if !report.passed {
        exitCode = 1
        guard continuesAfterFailure else { break }
      }
      seed += seedStride
      count += 1
    }
    return exitCode
  }

  private func resultLine(_ report: SimulationReport) -> String {
    var fields = [
      "done", "\(report.virtualTime)", "\(report.callCount)", "\(report.undecidedKeys)",
    ]
    fields += report.faults.sorted { $0.key < $1.key }.map { "fault=\($0.key)=\($0.value)" }
    fields += report.marks.sorted { $0.key < $1.key }.map { "mark=\($0.key)=\($0.value)" }
    return fields.joined(separator: "\t")
  }
}

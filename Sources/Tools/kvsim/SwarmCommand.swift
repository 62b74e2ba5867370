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
    .firstSeed,
    .seconds(default: 60),
    .bug,
    Option("keep-going", help: "Continue after a seed fails"),
    Option("coverage", help: "Also track crossed limits, and fail if a mark is never reached"),
    // The index of a worker process, passed by its parent.
    Option("part", .integer(0...1000), help: nil),
    // The comma-separated names of the limits that a worker should try to cross.
    Option("limits", .text("NAMES"), help: nil),
  ]

  static let usage = """
    usage: kvsim swarm [OPTIONS]

    Reports failing seeds, fault counts, and rare conditions that were never
    reached. A crash counts as a failure. Exits with 1 if any seed fails.
    With --coverage and without --seeds, continues past the time limit until
    every mark is reached, or until \(SwarmCoordinator.coverageSeedCount) seeds have run.
    """

  static func run(_ options: inout Arguments) throws(UsageError) -> Int32 {
    let minutes = try options.integer("minutes")
    let jobs = try options.integer("jobs")
    var job = SwarmJob(
      firstSeed: try options.firstSeed,
      seedStride: 1,
      seconds: UInt64(try options.integer("seconds"))
    )
    if options.has("seeds") { job.seedLimit = try options.integer("seeds") }
    job.continuesAfterFailure = options.has("keep-going")
    job.requiresCoverage = options.has("coverage")
    job.bug = try options.bug
    job.deadline = HostEnvironment.elapsedSeconds + Double(minutes) * 60
    guard let workerIndex = try options.number(of: "part") else {
      var coordinator = SwarmCoordinator(job, jobs: jobs)
      return coordinator.run()
    }
    // This process is a worker. It runs its share of the seeds and prints results for the parent.
    job.seedStride = UInt64(jobs)
    job.firstSeed += workerIndex
    let names = try options.value(of: "limits")?.split(separator: ",") ?? []
    return job.run(crossing: SimulatedLimit.all.filter { names.contains($0.name[...]) })
  }
}

/// The seeds and options for one worker process.
struct SwarmJob {
  var firstSeed: UInt64
  var seedStride: UInt64
  var seconds: UInt64
  var seedLimit = Int.max
  var continuesAfterFailure = false
  /// Whether to find out which limits the runs cross, and to require every coverage mark.
  var requiresCoverage = false
  var bug: String?
  var deadline = 0.0

  func plan(_ seed: UInt64) -> SimulationPlan {
    var plan = SimulationPlan(seed: seed, duration: seconds * 1_000_000_000)
    plan.bug = bug.flatMap { InjectedBug($0) }
    return plan
  }

  /// Runs the seeds, prints the results as tab-separated lines, and returns the exit code.
  func run(crossing limits: [SimulatedLimit]) -> Int32 {
    var seed = firstSeed
    var count = 0
    var exitCode: Int32 = 0
    var limits = limits
    while HostEnvironment.elapsedSeconds < deadline, count < seedLimit {
      // Every other run must have a chance of crossing one of the remaining limits.
      let candidate = plan(seed)
      guard
        limits.isEmpty || count.isMultiple(of: 2)
          || limits.contains(where: { $0.isLowered(candidate) })
      else {
        seed += seedStride
        continue
      }
      print("seed\t\(seed)")
      fflush(nil)
      let report = SimulatedCluster(candidate, frontends: allFrontends).run()
      let crossed = report.passed ? takeCrossedLimits(from: &limits, candidate, report) : []
      print(resultLine(report) + crossed.map { "\tmark=\($0.mark)=1" }.joined())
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

  /// Repeats a run with the default for each lowered limit, and takes those that change the run.
  private func takeCrossedLimits(
    from limits: inout [SimulatedLimit],
    _ plan: SimulationPlan,
    _ report: SimulationReport
  ) -> [SimulatedLimit] {
    let crossed = limits.filter { limit in
      guard limit.isLowered(plan) else { return false }
      var plan = plan
      limit.restoreDefault(&plan)
      return SimulatedCluster(plan, frontends: allFrontends).run().fingerprint != report.fingerprint
    }
    limits.removeAll { limit in crossed.contains { $0.name == limit.name } }
    return crossed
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

extension SimulatedLimit {
  /// The name under which the limit appears among the coverage marks.
  var mark: String { "limit on \(name)" }
}

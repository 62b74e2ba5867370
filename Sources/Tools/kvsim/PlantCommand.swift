import RoostCLI
import RoostSimulation

/// Tests the simulator by verifying that it detects every injectable bug.
enum PlantCommand: Subcommand {
  static let name = "plant"
  static let summary = "Inject each known bug and verify that a swarm finds it"
  static let optionTable: [Option] = [
    Option("minutes", .integer(1...10_000), default: "10", help: "Time limit per bug"),
    .jobs,
    .seconds(default: 40),
    Option("bug", .text("NAME"), help: "Test only this bug"),
    Option(
      "module",
      .text("NAME"),
      help: "Test only the bugs in raft, replica, state, journal, driver, client, or lifecycle"
    ),
    Option("list", help: "List the bugs and exit"),
  ]

  static let usage = """
    usage: kvsim plant [OPTIONS]

    A bug counts as found only if a checker reports it, not if the process crashes.
    For a missed bug, reports how many of 100 runs it affected, and exits with 1.
    Requires a build with bug injection:

      swift build -c release --product kvsim --traits InjectedBugs
    """

  static func run(_ options: inout Arguments) throws(UsageError) -> Int32 {
    let bug = try options.value(of: "bug")
    let module = try options.value(of: "module")
    let selectedBugs = InjectedBug.catalog.map(\.name).filter { name in
      (bug ?? name) == name
        && (module.map { name.hasPrefix($0 + ".") } ?? true)
    }
    if selectedBugs.isEmpty, bug != nil || module != nil {
      let filters = [bug.map { "--bug \($0)" }, module.map { "--module \($0)" }]
      let selection = filters.compactMap(\.self).joined(separator: " ")
      throw UsageError("no bug matches '\(selection)'; see 'kvsim plant --list'")
    }
    if options.has("list") {
      for name in selectedBugs { print(name) }
      return 0
    }
    guard InjectedBug.canInject else {
      throw UsageError("bug injection is disabled; rebuild with --traits InjectedBugs")
    }
    let minutes = try options.integer("minutes")
    let jobs = try options.integer("jobs")
    let seconds = try options.integer("seconds")
    var missedBugs: [String] = []
    for name in selectedBugs {
      let job = Self.makeJob(name, minutes: minutes, seconds: seconds)
      let start = HostEnvironment.elapsedSeconds
      let swarm = SwarmCoordinator(job, jobs: jobs).runQuietly()
      let elapsed = Int((HostEnvironment.elapsedSeconds - start).rounded())
      let padding = String(repeating: " ", count: max(1, 34 - name.count))
      let outcome =
        swarm.firstFailure.map { String($0.prefix(150)) }
        ?? describeMissedBug(job, swarm, jobs: jobs)
      print("\(name)\(padding)\(elapsed) s  \(outcome)")
      HostEnvironment.flush()
      if swarm.firstFailure == nil { missedBugs.append(name) }
    }
    print("\(selectedBugs.count - missedBugs.count) of \(selectedBugs.count) bugs found")
    return missedBugs.isEmpty ? 0 : 1
  }

  private static func makeJob(_ bug: String, minutes: Int, seconds: Int) -> SwarmJob {
    var job = SwarmJob(firstSeed: 1, seedStride: 1, seconds: UInt64(seconds))
    job.bug = bug
    job.deadline = HostEnvironment.elapsedSeconds + Double(minutes) * 60
    return job
  }

  /// Returns a summary of an undetected bug, including how many runs it affected.
  private static func describeMissedBug(
    _ job: SwarmJob,
    _ swarm: SwarmCoordinator,
    jobs: Int
  ) -> String {
    var job = job
    job.comparesWithBaseline = true
    job.continuesAfterFailure = true
    job.seedLimit = 100
    job.deadline = HostEnvironment.elapsedSeconds + 60
    let comparison = SwarmCoordinator(job, jobs: jobs).runQuietly()
    let crashNote = swarm.firstCrash.map { "; worker crashed on \($0)" } ?? ""
    return "NOT FOUND in \(swarm.seedCount) runs; affected \(comparison.changedCount) of "
      + "\(comparison.seedCount)" + crashNote
  }
}

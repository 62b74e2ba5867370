import RoostCLI
import RoostSimulation

/// The test of the tests: every bug that can be planted must be found.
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
      help: "Test only the bugs in raft, replica, state, shell, or client"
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
    let wanted = InjectedBug.catalog.map(\.name).filter { name in
      (bug ?? name) == name
        && (module.map { name.hasPrefix($0 + ".") } ?? true)
    }
    if options.has("list") {
      for name in wanted { print(name) }
      return 0
    }
    guard InjectedBug.canInject else {
      throw UsageError("this build can't plant bugs; build it with --traits InjectedBugs")
    }
    let minutes = try options.integer("minutes")
    let jobs = try options.integer("jobs")
    let seconds = try options.integer("seconds")
    var missed: [String] = []
    for name in wanted {
      let work = Self.work(name, minutes: minutes, seconds: seconds)
      let start = HostEnvironment.seconds
      let swarm = SwarmParent(work, jobs: jobs).quietly()
      let took = Int((HostEnvironment.seconds - start).rounded())
      let padding = String(repeating: " ", count: max(1, 34 - name.count))
      let end = swarm.finding.map { String($0.prefix(150)) } ?? miss(work, swarm, jobs: jobs)
      print("\(name)\(padding)\(took) s  \(end)")
      HostEnvironment.flush()
      if swarm.finding == nil { missed.append(name) }
    }
    print("\(wanted.count - missed.count) of \(wanted.count) bugs found")
    return missed.isEmpty ? 0 : 1
  }

  private static func work(_ bug: String, minutes: Int, seconds: Int) -> SwarmWork {
    var work = SwarmWork(first: 1, step: 1, seconds: UInt64(seconds))
    work.bug = bug
    work.end = HostEnvironment.seconds + Double(minutes) * 60
    return work
  }

  /// Whether what was not found ever mattered.
  private static func miss(_ work: SwarmWork, _ swarm: SwarmParent, jobs: Int) -> String {
    var work = work
    work.compares = true
    work.goesOn = true
    work.seedLimit = 100
    work.end = HostEnvironment.seconds + 60
    let compared = SwarmParent(work, jobs: jobs).quietly()
    let stop = swarm.stop.map { "; the process ended itself at \($0)" } ?? ""
    return "NOT FOUND in \(swarm.seedCount) runs; changed \(compared.changedCount) of "
      + "\(compared.seedCount)" + stop
  }
}

import RoostCLI
import RoostModelChecker
import RoostPlatform
import RoostRaft
import RoostSimulation
import Synchronization

/// Tests the simulator and the model checker by verifying that they detect every injectable bug.
enum InjectCommand: Subcommand {
  static let name = "inject"
  static let summary = "Inject each known bug and verify that it is found"
  static let optionTable: [Option] = [
    Option("cpu-seconds", .integer(1...1_000_000), default: "600", help: "CPU time limit per bug"),
    .jobs,
    .firstSeed,
    .seconds(default: 12),
    Option("bug", .text("PREFIX"), help: "Test only the bugs with this prefix, such as raft"),
    Option("list", help: "List the bugs and exit"),
    // Passed to the process that searches for one bug.
    Option("worker", help: nil),
  ]

  static let usage = """
    usage: kvsim inject [OPTIONS]

    Searches for each bug with the simulator's compact plans and, for Raft bugs,
    with the model checker. Prints the CPU time and the first report. A crash
    doesn't count as a report, and neither does a run that also fails without the
    bug. Exits with 1 if a bug is missed. Requires a build with bug injection:

      swift build -c release --product kvsim --traits InjectedBugs
    """

  static func run(_ options: inout Arguments) throws(UsageError) -> Int32 {
    let prefix = try options.value(of: "bug") ?? ""
    let names = InjectedBug.catalog.map(\.name).filter { $0.hasPrefix(prefix) }
    guard !names.isEmpty else {
      throw UsageError("no bug starts with '\(prefix)'; see 'kvsim inject --list'")
    }
    if options.has("list") {
      for name in names { print(name) }
      return 0
    }
    guard InjectedBug.canInject else {
      throw UsageError("bug injection is disabled; rebuild with --traits InjectedBugs")
    }
    let search = BugSearch(
      firstSeed: try options.firstSeed,
      seconds: try options.unsigned("seconds"),
      cpuSeconds: try options.integer("cpu-seconds")
    )
    guard options.has("worker") else { return run(search, names, try options.integer("jobs")) }
    search.run(bug: prefix)
    return 0
  }

  private static func run(_ search: BugSearch, _ names: [String], _ jobs: Int) -> Int32 {
    let start = HostEnvironment.elapsedSeconds
    let progress = Mutex((remaining: names[...], results: [BugSearch.Result]()))
    let work: @Sendable () -> Void = {
      while let name = progress.withLock({ $0.remaining.popFirst() }) {
        let result = search.supervise(bug: name)
        let time = formatDecimal(result.cpuSeconds)
        let padding = String(repeating: " ", count: max(1, 42 - name.count - time.count))
        progress.withLock {
          print("\(name)\(padding)\(time) s  \(result.finding?.prefix(150) ?? "NOT FOUND")")
          HostEnvironment.flush()
          $0.results.append(result)
        }
      }
    }
    for _ in 1..<jobs {
      do { try Thread.start(named: "inject", work) } catch {
        Process.printError("kvsim: continuing with fewer jobs: \(error)")
      }
    }
    work()
    while progress.withLock({ $0.results.count }) < names.count { HostEnvironment.pause() }
    let results = progress.withLock { $0.results }
    let foundCount = results.count { $0.finding != nil }
    print(
      "\(foundCount) of \(names.count) bugs found with seeds from \(search.firstSeed), in "
        + "\(Int(results.reduce(0) { $0 + $1.cpuSeconds })) s of CPU time and "
        + "\(Int(HostEnvironment.elapsedSeconds - start)) s of real time"
    )
    return foundCount == names.count ? 0 : 1
  }
}

/// A search for one injected bug, which runs in a worker process because the bug may crash it.
private struct BugSearch {
  struct Result {
    /// The CPU time, excluding the runs that crashed.
    var cpuSeconds = 0.0
    /// The tool that found the bug and its report, or `nil` if the time ran out.
    var finding: String?
  }

  /// The number of states to explore in one model before moving to the next.
  private static let statesPerRound = 500

  let firstSeed: UInt64
  let seconds: UInt64
  let cpuSeconds: Int

  /// Runs a worker, and restarts it with the next seed whenever it crashes.
  func supervise(bug: String) -> Result {
    var result = Result()
    var seed = firstSeed
    var isExhausted = false
    while result.finding == nil, !isExhausted, Int(result.cpuSeconds) < cpuSeconds {
      let spent = result.cpuSeconds
      let command = """
        ulimit -t \(cpuSeconds - Int(spent)); SWIFT_BACKTRACE=enable=no exec \
        \(HostEnvironment.command) inject --worker --bug \(bug) --from \(seed) --seconds \(seconds)
        """
      guard let output = ShellOutput(of: command + " 2>/dev/null") else { break }
      isExhausted = true
      while let fields = output.readLine()?.split(separator: "\t"), fields.count == 3 {
        result.cpuSeconds = spent + (Double(fields[1]) ?? 0)
        switch fields[0] {
        case "seed":
          seed = (UInt64(fields[2]) ?? seed) + 1
          isExhausted = false
        case "found": result.finding = String(fields[2])
        default: Process.printError("kvsim: \(fields[2])")
        }
      }
      // The kernel enforces the CPU time limit with SIGKILL.
      if output.waitForExit() & 0x7F == 9 { result.cpuSeconds = Double(cpuSeconds) }
    }
    return result
  }

  /// Alternates between the tools, giving them equal time, until one of them reports a violation.
  func run(bug name: String) {
    var explorers: [(explorer: Explorer, rounds: Int)] = []
    if case .raft(let bug) = InjectedBug(name) {
      for var model in ExplorationModel.catalog {
        model.bug = bug
        explorers.append((Explorer(model), 0))
      }
    }
    var exploredNanoseconds: UInt64 = 0
    for seed in firstSeed... where isWorthRunning(seed, bug: name) {
      report("seed", "\(seed)")
      if let finding = simulate(seed, bug: name) { return report("found", finding) }
      while !explorers.isEmpty, exploredNanoseconds < ResourceUsage.cpuNanoseconds / 2 {
        let start = ResourceUsage.cpuNanoseconds
        var (explorer, rounds) = explorers.removeFirst()
        rounds += 1
        if explorer.explore(atMost: Self.statesPerRound) { explorers.append((explorer, rounds)) }
        if let violation = explorer.violation, passesWithoutBug(explorer.model, rounds: rounds) {
          return report("found", "model checker, \(explorer.model.name): \(violation.message)")
        }
        exploredNanoseconds += ResourceUsage.cpuNanoseconds - start
      }
    }
  }

  private func isWorthRunning(_ seed: UInt64, bug: String) -> Bool {
    let plan = SimulationRecipe(seed: seed, seconds: seconds).plan
    return InjectedBug(bug)?.isWorthSearching(with: plan) == true
  }

  private func passesWithoutBug(_ model: ExplorationModel, rounds: Int) -> Bool {
    var model = model
    model.bug = nil
    var explorer = Explorer(model)
    _ = explorer.explore(atMost: rounds * Self.statesPerRound)
    if explorer.violation != nil {
      report("warning", "\(model.name) fails without an injected bug")
    }
    return explorer.violation == nil
  }

  private func simulate(_ seed: UInt64, bug: String) -> String? {
    var recipe = SimulationRecipe(seed: seed, seconds: seconds)
    let baseline = recipe.plan
    // A quorum recovery replays the log without the bug, and would differ for that reason alone.
    if case .state = InjectedBug(bug), baseline.lifecycle.restores.contains(.survivor) {
      return nil
    }
    recipe.bug = bug
    let violations = SimulatedCluster(recipe.plan, frontends: allFrontends).run().violations
    guard let violation = violations.first else { return nil }
    guard SimulatedCluster(baseline, frontends: allFrontends).run().passed else {
      report("warning", "seed \(seed) fails without an injected bug")
      return nil
    }
    return "simulator, seed \(seed): \(violation.kind): \(violation.message)"
  }

  private func report(_ kind: String, _ text: String) {
    print("\(kind)\t\(Double(ResourceUsage.cpuNanoseconds) / 1e9)\t\(text)")
    HostEnvironment.flush()
  }
}

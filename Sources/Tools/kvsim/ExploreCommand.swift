import RoostCLI
import RoostModelChecker
import RoostRaft

/// Runs the model checker.
enum ExploreCommand: Subcommand {
  static let name = "explore"
  static let summary = "Check the reachable states of small clusters"
  static let optionTable: [Option] = [
    Option(
      "minutes",
      .integer(1...10_000),
      default: "10",
      help: "Time limit for all models together"
    ),
    Option("model", .text("NAME"), help: "Check only this model"),
    Option(
      "memory",
      .size((1 << 30)...(1000 << 30), defaultUnit: "GiB"),
      default: "6GiB",
      help: "Memory limit; a model that needs more is left unfinished"
    ),
    .bug,
    Option("list", help: "List the models and bugs, and exit"),
  ]

  static let usage = """
    usage: kvsim explore [OPTIONS]

    Prints the number of distinct states visited in each model. On an invariant
    violation, prints the shortest trace to it and exits with 1.
    """

  static func run(_ options: inout Arguments) throws(UsageError) -> Int32 {
    if options.has("list") {
      list()
      return 0
    }
    let minutes = try options.integer("minutes")
    let byteLimit = try options.size("memory")
    var models = ExplorationModel.catalog
    if let name = try options.value(of: "model") {
      models.removeAll { $0.name != name }
      guard !models.isEmpty else { throw UsageError("unknown model '\(name)'; see --list") }
    }
    if let bug = try injectedBug(&options) {
      for index in models.indices { models[index].bug = bug }
    }
    let deadline = HostEnvironment.elapsedSeconds + Double(minutes) * 60
    var total = 0
    for (index, model) in models.enumerated() {
      let timeBudget = (deadline - HostEnvironment.elapsedSeconds) / Double(models.count - index)
      var run = ExploreRun(model, seconds: timeBudget, byteLimit: byteLimit)
      total += run.explore()
      HostEnvironment.flush()
      guard !run.foundViolation else { return 1 }
    }
    print("\(total) distinct states, no invariant violations")
    return 0
  }

  private static func injectedBug(_ options: inout Arguments) throws(UsageError) -> ConsensusBug? {
    guard let name = try options.value(of: "bug") else { return nil }
    guard let bug = ConsensusBug(rawValue: name) else {
      throw UsageError("unknown bug '\(name)'; see --list")
    }
    #if INJECTED_BUGS
    return bug
    #else
    throw UsageError("can't inject \(bug) in this build; rebuild with --traits InjectedBugs")
    #endif
  }

  private static func list() {
    for model in ExplorationModel.catalog { print("model \(model.name): \(model.summary)") }
    for bug in ConsensusBug.allCases { print("bug \(bug.rawValue)") }
  }
}

/// A search of one model's state space.
///
/// The search stops when it has visited every state, finds a violation, or reaches its time or
/// memory limit.
struct ExploreRun {
  private var explorer: Explorer
  private let seconds: Double
  private let byteLimit: Int
  private static let statesPerBatch = 20_000

  init(_ model: ExplorationModel, seconds: Double, byteLimit: Int) {
    explorer = Explorer(model)
    self.seconds = seconds
    self.byteLimit = byteLimit
  }

  var foundViolation: Bool { explorer.violation != nil }

  mutating func explore() -> Int {
    print("\(explorer.model.name): \(explorer.model.summary)")
    let startTime = HostEnvironment.elapsedSeconds
    var stopReason: String?
    while stopReason == nil, explorer.explore(atMost: Self.statesPerBatch) {
      if HostEnvironment.elapsedSeconds - startTime > seconds {
        stopReason = "time limit reached"
      } else if explorer.byteCount > byteLimit {
        stopReason = "memory limit reached"
      }
    }
    let outcome = foundViolation ? "invariant violated" : "all states visited"
    report(seconds: HostEnvironment.elapsedSeconds - startTime, stopReason ?? outcome)
    return explorer.stateCount
  }

  private func report(seconds: Double, _ stopReason: String) {
    let rate = Int(Double(explorer.stateCount) / max(seconds, 0.001))
    print(
      """
        \(explorer.stateCount) distinct states, depth \(explorer.depth), \
      \(explorer.eventCount) events, \(explorer.nodeStateCount) node states, \
      \(explorer.messageCount) messages, \(explorer.stepCount) Raft steps
        \(Int(seconds * 10) / 10) s, \(rate) states/s, \(explorer.byteCount >> 20) MiB, \
      \(explorer.prunedCount) states pruned, \(explorer.frontierCount) queued: \(stopReason)
      """
    )
    guard let violation = explorer.violation else { return }
    print("  VIOLATION: \(violation.message)")
    for line in violation.trace { print("  \(line)") }
  }
}

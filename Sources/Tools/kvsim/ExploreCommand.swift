import RoostCLI
import RoostModelChecker
import RoostRaft

/// The exhaustive search.
enum ExploreCommand: Subcommand {
  static let name = "explore"
  static let summary = "Check every reachable state of small clusters"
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
    Option("outcomes", help: "Check only cluster-wide invariants, which gives longer traces"),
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
      guard !models.isEmpty else { throw UsageError("there is no model '\(name)'") }
    }
    if let bug = try injectedBug(&options) {
      for place in models.indices { models[place].bug = bug }
    }
    if options.has("outcomes") {
      for place in models.indices { models[place].checksDurability = false }
    }
    let end = HostEnvironment.seconds + Double(minutes) * 60
    var total = 0
    for (place, model) in models.enumerated() {
      let share = (end - HostEnvironment.seconds) / Double(models.count - place)
      var run = ExploreRun(model, seconds: share, byteLimit: byteLimit)
      total += run.stateCountAtEnd()
      guard !run.foundViolation else { return 1 }
    }
    print("\(total) distinct states, and no rule was broken")
    return 0
  }

  private static func injectedBug(_ options: inout Arguments) throws(UsageError) -> ConsensusBug? {
    guard let name = try options.value(of: "bug") else { return nil }
    guard let bug = ConsensusBug(rawValue: name) else {
      throw UsageError("there is no bug '\(name)'")
    }
    #if INJECTED_BUGS
    return bug
    #else
    throw UsageError("this build has no bugs; build with --traits InjectedBugs to plant \(bug)")
    #endif
  }

  private static func list() {
    for model in ExplorationModel.catalog { print("model \(model.name): \(model.summary)") }
    for bug in ConsensusBug.allCases { print("bug \(bug.rawValue)") }
  }
}

/// One model's search, until it is through, time or memory are used up, or a rule is broken.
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

  mutating func stateCountAtEnd() -> Int {
    print("\(explorer.model.name): \(explorer.model.summary)")
    let begin = HostEnvironment.seconds
    var ending: String?
    while explorer.explore(atMost: Self.statesPerBatch) {
      if HostEnvironment.seconds - begin > seconds {
        ending = "time is up"
      } else if explorer.byteCount > byteLimit {
        ending = "memory is used up"
      } else {
        continue
      }
      break
    }
    let regular = foundViolation ? "a rule is broken" : "all states visited"
    report(seconds: HostEnvironment.seconds - begin, ending ?? regular)
    return explorer.stateCount
  }

  private func report(seconds: Double, _ ending: String) {
    let rate = Int(Double(explorer.stateCount) / max(seconds, 0.001))
    print(
      """
        \(explorer.stateCount) distinct states, depth \(explorer.depth), \(explorer.eventCount) events, \
      \(explorer.nodeStateCount) node states, \(explorer.messageCount) messages, \
      \(explorer.stepCount) steps of the core
        \(Int(seconds * 10) / 10) s, \(rate) states/s, \(explorer.byteCount >> 20) MiB, \
      \(explorer.prunedCount) states too crowded, \(explorer.frontierCount) waiting: \(ending)
      """
    )
    guard let violation = explorer.violation else { return }
    print("  BROKEN: \(violation.message)")
    for line in violation.trace { print("  \(line)") }
  }
}

package import RoostCodec

/// A compact description of a run: a seed and the parts of its plan to omit.
///
/// The text format has one setting per line, in any order. `#` starts a comment.
///
///     seed 7              # the seed that generates the plan
///     seconds 60          # the duration of the generated plan
///     end 8500000000      # when faults stop, in nanoseconds (default: the full duration)
///     clients 2           # the number of clients to keep (default: all)
///     without conditions  # settings to reset: conditions, clocks, limits, disks, turns, lifecycle
///     faults 0 4 17       # the zero-based indexes of the faults to keep (default: all)
///     bug raft.voteTwice  # the bug to inject (default: none)
package struct SimulationRecipe: Equatable, Sendable {
  /// A group of randomized settings that can be reset to their defaults.
  package enum SettingGroup: String, CaseIterable, Sendable {
    case conditions, clocks, limits, disks, turns, lifecycle
  }

  package var seed: UInt64
  package var seconds: UInt64
  package var endTime: UInt64?
  package var clientCount: Int?
  package var omittedSettings: [SettingGroup] = []
  package var faults: [Int]?
  package var bug: String?

  package init(seed: UInt64, seconds: UInt64 = 60) {
    self.seed = seed
    self.seconds = seconds
  }

  /// Parses a recipe, or returns `nil` if the text is invalid.
  package init?(_ text: String) {
    self.init(seed: 0)
    var hasSeed = false
    for line in text.split(separator: "\n") {
      let tokens = line.prefix { $0 != "#" }.split(separator: " ").map(String.init)
      guard let name = tokens.first else { continue }
      let number = tokens.count == 2 ? UInt64(tokens[1]) : nil
      switch (name, number) {
      case ("seed", let number?):
        seed = number
        hasSeed = true
      case ("seconds", let number?) where (1...100_000).contains(number): seconds = number
      case ("end", let number?): endTime = number
      case ("clients", let number?) where number < 1000: clientCount = Int(number)
      case ("faults", _):
        let numbers = tokens.dropFirst().compactMap { Int($0) }
        guard numbers.count == tokens.count - 1 else { return nil }
        faults = numbers
      case ("without", _):
        let groups = tokens.dropFirst().compactMap { SettingGroup(rawValue: $0) }
        guard groups.count == tokens.count - 1 else { return nil }
        omittedSettings += groups
      case ("bug", _) where tokens.count == 2 && InjectedBug(tokens[1]) != nil: bug = tokens[1]
      default: return nil
      }
    }
    guard hasSeed else { return nil }
  }

  package var text: String {
    var lines = ["seed \(seed)", "seconds \(seconds)"]
    if let endTime { lines.append("end \(endTime)") }
    if let clientCount { lines.append("clients \(clientCount)") }
    if !omittedSettings.isEmpty {
      lines.append("without " + omittedSettings.map(\.rawValue).joined(separator: " "))
    }
    if let faults { lines.append("faults " + faults.map { "\($0)" }.joined(separator: " ")) }
    if let bug { lines.append("bug \(bug)") }
    return lines.map { $0 + "\n" }.joined()
  }

  package var plan: SimulationPlan {
    var plan = SimulationPlan(
      seed: seed,
      duration: seconds * SimulationPlan.second,
      includesLifecycle: !omittedSettings.contains(.lifecycle)
    )
    if let faults {
      plan.faults = faults.filter { plan.faults.indices.contains($0) }.map { plan.faults[$0] }
    }
    plan.duration = min(endTime ?? plan.duration, plan.duration)
    plan.faults.removeAll { $0.time > plan.duration }
    if let clientCount { plan.limitClients(to: clientCount) }
    for group in omittedSettings { plan.omit(group) }
    plan.bug = bug.flatMap { InjectedBug($0) }
    return plan
  }

  /// The number of faults in the resulting plan.
  package var faultCount: Int { plan.faults.count }
}

extension SimulationPlan {
  fileprivate mutating func limitClients(to count: Int) {
    clients = Array(clients.prefix(max(1, count)))
    faults.removeAll { fault in
      if case .clientCrash(let client) = fault.action { client >= clients.count } else { false }
    }
  }

  fileprivate mutating func omit(_ group: SimulationRecipe.SettingGroup) {
    let defaults = SimulationPlan(faultFreeSeed: seed, nodeCount: nodeCount)
    switch group {
    case .conditions: conditions = defaults.conditions
    case .clocks: clockDrifts = defaults.clockDrifts
    case .limits:
      settings = defaults.settings
      keysPerStep = defaults.keysPerStep
      clientLimits = defaults.clientLimits
      clientSettings = defaults.clientSettings
      stateLimits = defaults.stateLimits
      server = defaults.server
      replicaLimits = [:]
    case .disks: diskLatency = defaults.diskLatency
    case .turns:
      turnDelay = defaults.turnDelay
      turnBudget = nil
    case .lifecycle: lifecycle = defaults.lifecycle
    }
  }
}

/// Minimizes a failing run by removing everything that isn't needed to reproduce the failure.
package struct PlanShrinker {
  /// The smallest failing recipe found so far.
  package private(set) var recipe: SimulationRecipe
  /// The violation that the current recipe produces.
  ///
  /// A smaller recipe is accepted only if it produces a violation of the same kind.
  package private(set) var violation: Violation
  package private(set) var runCount = 0
  private let frontends: [Frontend]

  /// Runs `recipe`, and returns `nil` if it doesn't fail.
  package init?(_ recipe: SimulationRecipe, frontends: [Frontend]) {
    self.frontends = frontends
    guard let violation = SimulatedCluster(recipe.plan, frontends: frontends).run().violations.first
    else { return nil }
    self.recipe = recipe
    self.violation = violation
  }

  /// Shrinks the recipe until it stops getting smaller or `shouldStop` returns `true`.
  ///
  /// Calls `onProgress` after each successful reduction.
  package mutating func shrink(shouldStop: () -> Bool, onProgress: (PlanShrinker) -> Void) {
    if recipe.faults == nil { recipe.faults = Array(recipe.plan.faults.indices) }
    var previousSize = 0
    repeat {
      previousSize = size
      let endTime = violation.time + SimulationPlan.millisecond
      if endTime < recipe.plan.duration { attempt(onProgress) { $0.endTime = endTime } }
      shrinkFaults(shouldStop, onProgress)
      for count in 1..<max(2, recipe.plan.clients.count) where !shouldStop() {
        if attempt(onProgress, { $0.clientCount = count }) { break }
      }
      for group in SimulationRecipe.SettingGroup.allCases
      where !recipe.omittedSettings.contains(group) && !shouldStop() {
        attempt(onProgress) { $0.omittedSettings.append(group) }
      }
    } while size < previousSize && !shouldStop()
  }

  private var size: Int {
    recipe.faultCount * 100 + (recipe.clientCount ?? 99) * 10 - recipe.omittedSettings.count
  }

  /// Tries removing faults in batches, halving the batch size down to one.
  private mutating func shrinkFaults(_ shouldStop: () -> Bool, _ onProgress: (PlanShrinker) -> Void)
  {
    var batchSize = max(1, (recipe.faults?.count ?? 0) / 2)
    while true {
      var start = 0
      while start < recipe.faults?.count ?? 0, !shouldStop() {
        let range = start..<min(start + batchSize, recipe.faults?.count ?? 0)
        if !attempt(onProgress, { $0.faults?.removeSubrange(range) }) { start += batchSize }
      }
      if batchSize == 1 || shouldStop() { return }
      batchSize /= 2
    }
  }

  @discardableResult
  private mutating func attempt(
    _ onProgress: (PlanShrinker) -> Void,
    _ change: (inout SimulationRecipe) -> Void
  ) -> Bool {
    var candidate = recipe
    change(&candidate)
    runCount += 1
    let newViolation = SimulatedCluster(candidate.plan, frontends: frontends).run().violations.first
    guard let newViolation, newViolation.kind == violation.kind else { return false }
    recipe = candidate
    violation = newViolation
    onProgress(self)
    return true
  }
}

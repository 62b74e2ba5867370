import RoostBase

/// The cost of one attempt at running a batch, in the units of `WorkBudget`.
///
/// An attempt can't yield, so it fails instead when it reaches `WorkBudget.maxAtomicCost`. Callers
/// charge before they do the work. Costs don't depend on the node's load, so a command that fits
/// the limit once always fits on the same data.
struct WorkMeter: Sendable {
  private(set) var spent = 0
  private(set) var isExceeded = false

  mutating func charge(
    keys: Int = 0,
    steps: Int = 0,
    bytes: Int = 0
  ) throws(CommandInterruption) {
    let cost = keys * WorkBudget.keyCost + steps * WorkBudget.stepCost + bytes
    guard !isExceeded, cost <= WorkBudget.maxAtomicCost - spent else {
      isExceeded = true
      spent = WorkBudget.maxAtomicCost
      throw .failure(.workLimitExceeded)
    }
    spent += cost
  }
}

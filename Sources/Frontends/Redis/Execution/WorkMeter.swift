import RoostBase

/// The cost of one attempt at running a batch, in the units of `WorkBudget`.
///
/// Only a script can yield, between two of its steps. The work in between fails instead when it
/// reaches `WorkBudget.maxAtomicCost` plus an allowance for the writes. Callers charge before they
/// do the work. Costs don't depend on the node's load, so a command that fits the limit once always
/// fits on the same data.
struct WorkMeter: Sendable {
  /// The cost that each buffered write adds to the limit, so that a full transaction fits.
  static let writeAllowance = 5 * WorkBudget.keyCost

  private var limit = WorkBudget.maxAtomicCost
  /// The cost up to the last point at which the attempt could yield.
  private var stepStart = 0
  private(set) var spent = 0
  private(set) var isExceeded = false

  var remaining: Int { limit - spent }

  /// Renews the limit at a point where the attempt could yield.
  mutating func beginStep() {
    stepStart = spent
    limit = spent + WorkBudget.maxAtomicCost
  }

  /// Charges for work between two steps, which only the limit on a whole script restricts.
  mutating func chargeSuspension(_ cost: Int) {
    spent += cost
    beginStep()
  }

  /// Raises the limit for an attempt that has buffered `writeCount` writes.
  mutating func allow(writeCount: Int) {
    limit = max(limit, stepStart + WorkBudget.maxAtomicCost + writeCount * Self.writeAllowance)
  }

  mutating func charge(
    keys: Int = 0,
    steps: Int = 0,
    bytes: Int = 0
  ) throws(CommandInterruption) {
    let cost = keys * WorkBudget.keyCost + steps * WorkBudget.stepCost + bytes
    guard !isExceeded, cost <= limit - spent else {
      isExceeded = true
      spent = limit
      throw .failure(.workLimitExceeded)
    }
    spent += cost
  }
}

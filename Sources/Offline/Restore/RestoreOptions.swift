import RoostStorage
package import RoostStore

/// The options for reading the data of an old cluster.
package struct RestoreOptions {
  /// The memory in which the restored state must fit.
  package var budget: MemoryBudget
  /// Whether to verify a backup's values without keeping them, which rules out restoring it.
  package var omitsValues = false
  /// Whether to keep the readable parts of damaged input instead of refusing it.
  package var salvages = false
  /// Called frequently during each long phase.
  package var progress: (RestoreProgress) -> Void = { _ in }

  package init(budget: MemoryBudget = .unlimited, salvages: Bool = false) {
    self.budget = budget
    self.salvages = salvages
  }
}

/// The current step of a restore, quorum recovery, or backup verification.
package struct RestoreProgress: Equatable, Sendable {
  /// A description of the step, such as "reading orders.roost".
  package let activity: String
  package let completedBytes: Int
  /// The estimated size of the step, or 0 if it is short and reports no further progress.
  package let totalBytes: Int

  package init(_ activity: String, _ completedBytes: Int = 0, of totalBytes: Int = 0) {
    self.activity = activity
    self.completedBytes = completedBytes
    self.totalBytes = totalBytes
  }
}

extension StateLoader {
  init(machine: (any ReplicatedMachine)?, _ options: RestoreOptions) {
    self.init(machine: machine, budget: options.budget)
    omitsValues = options.omitsValues
  }
}

package import RoostJournal
package import RoostStore

/// The options for reading the data of an old cluster.
package struct RestoreOptions {
  /// The memory that values from the log may use before they are moved to ``scratch``.
  ///
  /// Values from a snapshot or backup always stay in their file.
  package var memoryLimits = MemoryLimits()
  /// The directory for temporary files, or `nil` to keep all replayed values in memory.
  package var scratch: (any Disk)?
  /// Whether to keep the readable parts of damaged input instead of refusing it.
  package var salvages = false
  /// Called frequently during each long phase.
  package var progress: (RestoreProgress) -> Void = { _ in }

  package init(scratch: (any Disk)? = nil, salvages: Bool = false) {
    self.scratch = scratch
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
  /// The size from which a restore leaves values on disk.
  ///
  /// It is lower than a running node's, because a restore reads each value only about once.
  static let minRestoreValueSize = 32

  /// Creates a loader that leaves all but the smallest values in their files.
  init(restoring machine: (any ReplicatedMachine)?) {
    var limits = MemoryLimits()
    limits.byteCount = 0
    limits.minValueSize = Self.minRestoreValueSize
    self.init(machine: machine, memoryLimits: limits)
  }
}

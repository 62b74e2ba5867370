package import RoostBase
package import RoostJournal

/// The contents of a backup in one of the supported formats.
package protocol BackupSource: Sendable {
  /// The number of bytes emitted so far.
  var byteCount: Int { get }
  var isFinished: Bool { get }
  var failure: SnapshotFailure? { get }

  /// Returns the next bytes, which may be empty if the budget ran out.
  mutating func next(_ budget: inout WorkBudget) -> [UInt8]
}

extension SnapshotStream: BackupSource {
  package mutating func next(_ budget: inout WorkBudget) -> [UInt8] { next() }
}

package import RoostBase

/// The progress of the background file checks, and their findings since the previous status.
package struct ScrubStatus: Equatable, Sendable {
  /// The number of bytes verified since startup.
  package var scrubbedByteCount: UInt64 = 0
  /// The number of corrupt or missing files that are waiting for repair.
  package var damagedFileCount = 0
  /// The lowest index at which a snapshot would repair a file, or `nil` if none is needed.
  package var repairIndex: LogIndex?
  /// A description of each newly found damaged file.
  package var newDamage: [String] = []
  /// The names of the newly repaired files.
  package var newRepairs: [String] = []

  package init() {}
}

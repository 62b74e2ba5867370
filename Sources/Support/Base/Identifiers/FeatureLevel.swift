/// How much of the log a program can read.
///
/// The log has a level too. It begins at 1 and is raised by an entry, once every member speaks the next one. A command is
/// taken in only if its level is not above the log's, so no member ever finds one that it does not know.
///
///     size  field
///     1     release   every release that adds a command adds 1
///     1     machine   version of the application's own state machine; 0: there is none
@usableFromInline
package struct FeatureLevel: RawRepresentable, Hashable, Sendable {
  @usableFromInline
  package let rawValue: UInt16

  @inlinable
  package init(rawValue: UInt16) { self.rawValue = rawValue }

  package init(release: UInt8, machine: UInt8 = 0) {
    rawValue = UInt16(release) | UInt16(machine) << 8
  }

  @inlinable
  package var release: UInt8 { UInt8(truncatingIfNeeded: rawValue) }
  @inlinable
  package var machine: UInt8 { UInt8(rawValue >> 8) }

  /// What every program speaks, and where a new cluster begins.
  @inlinable
  package static var first: FeatureLevel { FeatureLevel(rawValue: 1) }

  /// Whether a program of this level can read a log of that level.
  @inlinable
  package func covers(_ other: FeatureLevel) -> Bool {
    release >= other.release && machine >= other.machine
  }

  /// What programs of both levels can read.
  package func common(with other: FeatureLevel) -> FeatureLevel {
    FeatureLevel(release: min(release, other.release), machine: min(machine, other.machine))
  }

  /// The same for a program with that version of a state machine of its own.
  package func with(machine: UInt8) -> FeatureLevel {
    FeatureLevel(release: release, machine: machine)
  }
}

extension FeatureLevel: CustomStringConvertible {
  @usableFromInline
  package var description: String {
    machine == 0 ? "\(release)" : "\(release) with version \(machine) of its own state machine"
  }
}

/// A version that identifies the set of log commands a binary supports.
///
/// The log also has a feature level, which starts at 1 and is raised by a log entry once every
/// member supports the new level. Commands that require a higher level than the log's are rejected,
/// so no member ever encounters an unknown command.
///
///     size  field
///     1     release   incremented by each release that adds a command
///     2     machine   version of the application's state machine, or 0 if there is none
@usableFromInline
package struct FeatureLevel: RawRepresentable, Hashable, Sendable {
  @usableFromInline
  package let rawValue: UInt32

  @inlinable
  package init(rawValue: UInt32) { self.rawValue = rawValue }

  package init(release: UInt8, machine: UInt16 = 0) {
    rawValue = UInt32(release) | UInt32(machine) << 8
  }

  @inlinable
  package var release: UInt8 { UInt8(truncatingIfNeeded: rawValue) }
  @inlinable
  package var machine: UInt16 { UInt16(truncatingIfNeeded: rawValue >> 8) }

  /// The initial level of a new cluster, which every binary supports.
  @inlinable
  package static var first: FeatureLevel { FeatureLevel(rawValue: 1) }

  /// Returns whether a binary at this level can read a log at level `other`.
  @inlinable
  package func covers(_ other: FeatureLevel) -> Bool {
    release >= other.release && machine >= other.machine
  }

  /// Returns the highest level that both this level and `other` cover.
  package func common(with other: FeatureLevel) -> FeatureLevel {
    FeatureLevel(release: min(release, other.release), machine: min(machine, other.machine))
  }

  /// Returns a copy with the given application state machine version.
  package func with(machine: UInt16) -> FeatureLevel {
    FeatureLevel(release: release, machine: machine)
  }
}

extension FeatureLevel: WireCodable {
  @usableFromInline
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    self.init(release: try input.read(), machine: try input.read())
  }

  @usableFromInline
  package func encode(into output: inout [UInt8]) {
    output.append(release)
    output.append(littleEndian: machine)
  }
}

extension FeatureLevel: CustomStringConvertible {
  @usableFromInline
  package var description: String {
    machine == 0 ? "\(release)" : "\(release) with state machine version \(machine)"
  }
}

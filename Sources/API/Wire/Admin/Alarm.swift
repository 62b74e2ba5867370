package import RoostBase

/// A replicated alarm, which an admin raises and which stays active until an admin disarms it.
///
///     size  field
///     1     kind    1 NOSPACE, 2 CORRUPT
///     8     member
package struct Alarm: Hashable, Sendable {
  /// An alarm type, whose raw value is that of etcd's `AlarmType`.
  package enum Kind: UInt8, CaseIterable, Sendable {
    /// Makes every member reject the writes that add data.
    case noSpace = 1
    /// Fails health checks, but doesn't affect requests.
    case corrupt = 2

    /// The name that etcd's tools use.
    package var name: String { self == .noSpace ? "NOSPACE" : "CORRUPT" }
  }

  /// The maximum number of active alarms.
  package static let maxCount = 128

  package let kind: Kind
  /// The member that the alarm was raised for, which needn't exist.
  package let member: UInt64

  package init(_ kind: Kind, member: UInt64) {
    self.kind = kind
    self.member = member
  }
}

extension Alarm: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    self.init(try input.readCase("alarm kind"), member: try input.read())
  }

  package func encode(into output: inout [UInt8]) {
    output.append(kind.rawValue)
    output.append(littleEndian: member)
  }
}

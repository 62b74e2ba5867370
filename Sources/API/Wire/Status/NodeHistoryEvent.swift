package import RoostBase

/// A notable event that a node records for later diagnosis.
///
///     size  field
///     1     kind      see `Kind`
///     8     age       nanoseconds between the event and the status report
///     8     subject   the ID of the affected member
///     8     value     depends on the kind
///     8     duration  nanoseconds; depends on the kind
package struct NodeHistoryEvent: Equatable, Sendable {
  package enum Kind: UInt8, Sendable {
    /// The node started with `value` as its last log index.
    case started = 1
    /// `subject` became leader in term `value`, after `durationNanoseconds` without a leader.
    case elected = 2
    /// Node `value`, or the leader if that is 0, lost contact with `subject`.
    case becameUnreachable = 3
    /// Node `value`, or the leader, regained contact with `subject` after `durationNanoseconds`.
    case becameReachable = 4
    /// The node wrote a snapshot of `value` bytes in `durationNanoseconds`.
    case snapshotWritten = 5
    /// The node received a snapshot of `value` bytes from the leader.
    case snapshotReceived = 6
    /// Membership version `value` took effect. `subject` is unused.
    case membershipChanged = 7
  }

  package var kind: Kind
  package var ageNanoseconds: UInt64 = 0
  package var subject: NodeID
  package var value: UInt64
  package var durationNanoseconds: UInt64

  package init(
    _ kind: Kind,
    subject: NodeID,
    value: UInt64 = 0,
    durationNanoseconds: UInt64 = 0
  ) {
    self.kind = kind
    self.subject = subject
    self.value = value
    self.durationNanoseconds = durationNanoseconds
  }
}

extension NodeHistoryEvent {
  /// Consumes the next event, returning `nil` if its kind is unknown to this version.
  static func next(in input: inout Span<UInt8>) throws(WireError) -> NodeHistoryEvent? {
    let kind = Kind(rawValue: try input.read())
    var event = NodeHistoryEvent(kind ?? .started, subject: .zero)
    event.ageNanoseconds = try input.read()
    event.subject = try NodeID(decoding: &input)
    event.value = try input.read()
    event.durationNanoseconds = try input.read()
    return kind == nil ? nil : event
  }

  func encode(into output: inout [UInt8]) {
    output.append(kind.rawValue)
    output.append(littleEndian: ageNanoseconds)
    subject.encode(into: &output)
    output.append(littleEndian: value)
    output.append(littleEndian: durationNanoseconds)
  }
}

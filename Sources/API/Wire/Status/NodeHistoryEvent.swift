package import RoostBase

/// Something worth telling that happened to a node, for people who look later.
///
///     size  field
///     1     kind     as below
///     8     age      nanoseconds ago, when the status was made
///     8     subject  the member that it is about
///     8     number   by kind
///     8     time     nanoseconds, by kind
package struct NodeHistoryEvent: Equatable, Sendable {
  package enum Kind: UInt8, Sendable {
    /// The node has started; `number` is the last entry of its log.
    case started = 1
    /// `subject` leads in the term `number`; there was no leader for `time`.
    case elected = 2
    /// The leader no longer hears `subject`.
    case becameUnreachable = 3
    /// The leader hears `subject` again, after `time`.
    case returned = 4
    /// A snapshot of `number` bytes was written, in `time`.
    case snapshotWritten = 5
    /// A snapshot of `number` bytes came from the leader.
    case snapshotReceived = 6
    /// The membership `number` is in force; no member is its subject.
    case membersChanged = 7
  }

  package var kind: Kind
  package var ageNanoseconds: UInt64 = 0
  package var subject: NodeID
  package var number: UInt64
  package var timeNanoseconds: UInt64

  package init(
    _ kind: Kind,
    subject: NodeID,
    number: UInt64 = 0,
    timeNanoseconds: UInt64 = 0
  ) {
    self.kind = kind
    self.subject = subject
    self.number = number
    self.timeNanoseconds = timeNanoseconds
  }
}

extension NodeHistoryEvent {
  static let byteCount = 33

  /// Takes a milestone from the front; nil if this version does not know its kind.
  static func next(in input: inout Span<UInt8>) throws(WireError) -> NodeHistoryEvent? {
    let kind = Kind(rawValue: try input.read())
    let age = try input.read(UInt64.self)
    let subject = try NodeID(decoding: &input)
    let number = try input.read(UInt64.self)
    let time = try input.read(UInt64.self)
    guard let kind else { return nil }
    var milestone = NodeHistoryEvent(kind, subject: subject, number: number, timeNanoseconds: time)
    milestone.ageNanoseconds = age
    return milestone
  }

  func encode(into output: inout [UInt8]) {
    output.append(kind.rawValue)
    output.append(littleEndian: ageNanoseconds)
    subject.encode(into: &output)
    output.append(littleEndian: number)
    output.append(littleEndian: timeNanoseconds)
  }
}

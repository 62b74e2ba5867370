package import RoostBase

/// The type of a ``LogEntry`` payload.
package enum EntryKind: UInt8, Sendable {
  /// The empty no-op entry that a leader appends at the start of its term.
  case opening = 0
  /// A batch of client requests, opaque to Raft.
  case requests = 1
  /// A cluster membership, which takes effect as soon as it is appended.
  case membership = 2
  /// A feature level change, opaque to Raft.
  case level = 3
}

/// An entry in the replicated log.
///
/// An entry holds the batch of requests that accumulated during the previous fsync. The same
/// payload bytes are passed to the journal, the followers, and the state machine.
///
///     offset  size  field
///     0       8     term
///     8       8     index
///     16      8     time      cluster time in nanoseconds; never decreases
///     24      1     kind      0 opening (no-op), 1 requests, 2 membership, 3 feature level
///     25      4     length    payload size
///     29      ...   payload
package struct LogEntry: Hashable, Sendable {
  /// The maximum payload size, which fits a maximum-size request batched with others.
  package static let payloadLimit = 4 << 20
  /// The size of an encoded entry, excluding its payload.
  package static let overhead = 29

  package let term: Term
  package let index: LogIndex
  package let time: ClusterTime
  package let kind: EntryKind
  package let payload: [UInt8]

  package init(
    term: Term,
    index: LogIndex,
    time: ClusterTime,
    kind: EntryKind,
    payload: [UInt8]
  ) {
    precondition(term > .zero && index > .zero, "entry term and index must be at least 1")
    precondition(payload.count <= Self.payloadLimit, "payload exceeds \(Self.payloadLimit) bytes")
    self.term = term
    self.index = index
    self.time = time
    self.kind = kind
    self.payload = payload
  }
}

extension LogEntry {
  /// The size of the encoded entry.
  package var byteCount: Int { Self.overhead + payload.count }

  package var position: LogPosition { LogPosition(term: term, index: index) }

  /// The decoded membership, or `nil` if this isn't a valid membership entry.
  package var membership: Membership? {
    guard kind == .membership else { return nil }
    return try? Membership(decodingAll: payload)
  }
}

extension LogEntry: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    term = try Term(decoding: &input)
    index = try LogIndex(decoding: &input)
    time = try ClusterTime(decoding: &input)
    guard let kind = EntryKind(rawValue: try input.read()) else { throw .invalid("entry kind") }
    self.kind = kind
    payload = try input.readPrefixedBytes("entry payload", limit: Self.payloadLimit)
    guard term > .zero, term.isInSafeRange, index > .zero, index.isInSafeRange else {
      throw .invalid("entry position")
    }
  }

  package func encode(into output: inout [UInt8]) {
    term.encode(into: &output)
    index.encode(into: &output)
    time.encode(into: &output)
    output.append(kind.rawValue)
    output.append(prefixed: payload)
  }
}

/// The current term and vote, which must survive restarts.
package struct HardState: Hashable, Sendable {
  package var term: Term
  /// The candidate voted for in this term, or 0 if the node hasn't voted.
  package var vote: NodeID

  package init(term: Term = .zero, vote: NodeID = .zero) {
    self.term = term
    self.vote = vote
  }
}

extension HardState: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    term = try Term(decoding: &input)
    vote = try NodeID(decoding: &input)
    guard term.isInSafeRange else { throw .invalid("term") }
  }

  package func encode(into output: inout [UInt8]) {
    term.encode(into: &output)
    vote.encode(into: &output)
  }
}

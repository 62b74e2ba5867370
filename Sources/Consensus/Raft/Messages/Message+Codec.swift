package import RoostBase

extension Message {
  /// The maximum number of entries in a message.
  package static let entryLimit = 1 << 16
  private static let noticeByteLimit = 256

  private enum Kind: UInt8 {
    case preVoteRequest = 1
    case preVoteReply = 2
    case voteRequest = 3
    case voteReply = 4
    case append = 5
    case heartbeat = 6
    case accepted = 7
    case rejected = 8
    case newerTerm = 9
    case readRequest = 10
    case readReply = 11
    case readRejected = 12
    case timeoutNow = 13
    case snapshotChunk = 14
    case snapshotReceived = 15
    case notice = 16
  }

  /// Returns the term of an incomplete append or snapshot chunk, or `nil` for any other message.
  static func leaderTerm(ofTransferStartingWith bytes: borrowing Span<UInt8>) -> Term? {
    var input = bytes.extracting(...)
    guard let term = try? Term(decoding: &input), (try? Incarnation(decoding: &input)) != nil,
      let kind = try? Kind(rawValue: input.read())
    else { return nil }
    return kind == .append || kind == .snapshotChunk ? term : nil
  }
}

extension Message: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    term = try Term(decoding: &input)
    incarnation = try Incarnation(decoding: &input)
    guard let kind = Kind(rawValue: try input.read()) else { throw .invalid("message kind") }
    guard term.isInSafeRange else { throw .invalid("term") }
    body = try Self.body(of: kind, decoding: &input)
    if case .append(let request) = body { try request.validate(term: term) }
  }

  private static func body(
    of kind: Kind,
    decoding input: inout Span<UInt8>
  ) throws(WireError) -> Body {
    switch kind {
    case .preVoteRequest: .preVoteRequest(try PreVoteRequest(decoding: &input))
    case .preVoteReply: .preVoteReply(round: try input.read(), granted: try input.readFlag("grant"))
    case .voteRequest: .voteRequest(try VoteRequest(decoding: &input))
    case .voteReply: .voteReply(granted: try input.readFlag("grant"))
    case .append: .append(try AppendRequest(decoding: &input))
    case .heartbeat: .heartbeat(try Heartbeat(decoding: &input))
    case .accepted: .accepted(try AppendAck(decoding: &input))
    case .rejected: .rejected(try AppendRejection(decoding: &input))
    case .newerTerm: .newerTerm
    case .readRequest: .readRequest(try ReadTicket(decoding: &input))
    case .readReply:
      .readReply(try ReadTicket(decoding: &input), try LogIndex(validating: &input))
    case .readRejected: .readRejected(try ReadTicket(decoding: &input))
    case .timeoutNow: .timeoutNow
    case .snapshotChunk: .snapshotChunk(try SnapshotChunk(decoding: &input))
    case .snapshotReceived: .snapshotReceived(try SnapshotReceipt(decoding: &input))
    case .notice: .notice(try input.readPrefixedBytes("notice", limit: noticeByteLimit))
    }
  }

  package func encode(into output: inout [UInt8]) {
    term.encode(into: &output)
    incarnation.encode(into: &output)
    output.append(kind.rawValue)
    switch body {
    case .preVoteRequest(let request): request.encode(into: &output)
    case .preVoteReply(let round, let granted):
      output.append(littleEndian: round)
      output.append(granted ? 1 : 0)
    case .voteRequest(let request): request.encode(into: &output)
    case .voteReply(let granted): output.append(granted ? 1 : 0)
    case .append(let request): request.encode(into: &output)
    case .heartbeat(let heartbeat): heartbeat.encode(into: &output)
    case .accepted(let acceptance): acceptance.encode(into: &output)
    case .rejected(let rejection): rejection.encode(into: &output)
    case .readRequest(let ticket), .readRejected(let ticket): ticket.encode(into: &output)
    case .readReply(let ticket, let index):
      ticket.encode(into: &output)
      index.encode(into: &output)
    case .snapshotChunk(let chunk): chunk.encode(into: &output)
    case .snapshotReceived(let receipt): receipt.encode(into: &output)
    case .notice(let bytes): output.append(prefixed: bytes)
    case .newerTerm, .timeoutNow: break
    }
  }

  private var kind: Kind {
    switch body {
    case .preVoteRequest: .preVoteRequest
    case .preVoteReply: .preVoteReply
    case .voteRequest: .voteRequest
    case .voteReply: .voteReply
    case .append: .append
    case .heartbeat: .heartbeat
    case .accepted: .accepted
    case .rejected: .rejected
    case .newerTerm: .newerTerm
    case .readRequest: .readRequest
    case .readReply: .readReply
    case .readRejected: .readRejected
    case .timeoutNow: .timeoutNow
    case .snapshotChunk: .snapshotChunk
    case .snapshotReceived: .snapshotReceived
    case .notice: .notice
    }
  }
}

extension LogIndex {
  /// Decodes an index, rejecting values large enough to risk overflow.
  fileprivate init(validating input: inout Span<UInt8>) throws(WireError) {
    self = try LogIndex(decoding: &input)
    guard isInSafeRange else { throw .invalid("log index") }
  }
}

extension PreVoteRequest: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    proposedTerm = try Term(decoding: &input)
    last = try LogPosition(decoding: &input)
    round = try input.read()
    guard proposedTerm.isInSafeRange else { throw .invalid("term") }
  }

  package func encode(into output: inout [UInt8]) {
    proposedTerm.encode(into: &output)
    last.encode(into: &output)
    output.append(littleEndian: round)
  }
}

extension VoteRequest: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    last = try LogPosition(decoding: &input)
    isTransfer = try input.readFlag("transfer")
  }

  package func encode(into output: inout [UInt8]) {
    last.encode(into: &output)
    output.append(isTransfer ? 1 : 0)
  }
}

extension AppendRequest: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    previous = try LogPosition(decoding: &input)
    commit = try LogIndex(validating: &input)
    let count = Int(try input.read(UInt32.self))
    guard count <= Message.entryLimit, count <= input.count / LogEntry.overhead else {
      throw .tooLarge(field: "entries", byteCount: UInt64(count), limit: Message.entryLimit)
    }
    var entries: [LogEntry] = []
    entries.reserveCapacity(count)
    for _ in 0..<count { entries.append(try LogEntry(decoding: &input)) }
    self.entries = entries
  }

  package func encode(into output: inout [UInt8]) {
    previous.encode(into: &output)
    commit.encode(into: &output)
    output.append(littleEndian: UInt32(entries.count))
    for entry in entries { entry.encode(into: &output) }
  }

  /// Throws if the entries have gaps, decreasing terms or times, a malformed membership, or a term
  /// greater than `term`.
  func validate(term: Term) throws(WireError) {
    var lastPosition = previous
    var time = ClusterTime.zero
    for entry in entries {
      guard entry.index == lastPosition.index.next else { throw .invalid("entry index") }
      guard entry.term >= lastPosition.term else { throw .invalid("entry term") }
      guard entry.time >= time else { throw .invalid("entry time") }
      guard entry.kind != .membership || entry.membership?.members.isEmpty == false else {
        throw .invalid("membership entry")
      }
      lastPosition = entry.position
      time = entry.time
    }
    guard lastPosition.term <= term else { throw .invalid("entry term") }
  }
}

extension Heartbeat: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    commit = try LogIndex(validating: &input)
    round = try input.read()
    time = try ClusterTime(decoding: &input)
    attachment = try input.read()
    lostThrough = input.isEmpty ? nil : try LogPosition(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    commit.encode(into: &output)
    output.append(littleEndian: round)
    time.encode(into: &output)
    output.append(littleEndian: attachment)
    lostThrough?.encode(into: &output)
  }
}

extension AppendAck: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    match = try LogIndex(validating: &input)
    received = try LogIndex(validating: &input)
    round = try input.read()
    report = try PeerReport(decoding: &input)
    guard match <= received else { throw .invalid("match") }
  }

  package func encode(into output: inout [UInt8]) {
    match.encode(into: &output)
    received.encode(into: &output)
    output.append(littleEndian: round)
    report.encode(into: &output)
  }
}

/// The wire format of a peer report.
///
///     size  field
///     1     flags             bit 2: backlogged; bit 7: loading a snapshot; others as below
///     3     feature level
///     1     penalty           only if bit 0 is set
///     8     min repair index  only if bit 1 is set
///     8     attachment        only if bit 5 is set
extension PeerReport: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let flags = try input.read(UInt8.self)
    isBacklogged = flags & 4 != 0
    isLoadingSnapshot = flags & 128 != 0
    featureLevel = try FeatureLevel(decoding: &input).rawValue
    if flags & 1 != 0 { leadershipPenalty = try input.read() }
    if flags & 2 != 0 { minRepairIndex = try LogIndex(validating: &input) }
    if flags & 32 != 0 { attachment = try input.read() }
    guard flags == self.flags else { throw .invalid("member report") }
  }

  private var flags: UInt8 {
    var flags: UInt8 = 0
    if leadershipPenalty > 0 { flags |= 1 }
    if minRepairIndex != nil { flags |= 2 }
    if isBacklogged { flags |= 4 }
    if attachment > 0 { flags |= 32 }
    if isLoadingSnapshot { flags |= 128 }
    return flags
  }

  package func encode(into output: inout [UInt8]) {
    output.append(flags)
    FeatureLevel(rawValue: featureLevel).encode(into: &output)
    if leadershipPenalty > 0 { output.append(leadershipPenalty) }
    minRepairIndex?.encode(into: &output)
    if attachment > 0 { output.append(littleEndian: attachment) }
  }
}

extension AppendRejection: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    previous = try LogIndex(validating: &input)
    hint = try LogPosition(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    previous.encode(into: &output)
    hint.encode(into: &output)
  }
}

extension ReadTicket: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    bootID = try input.read()
    sequence = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: bootID)
    output.append(littleEndian: sequence)
  }
}

extension SnapshotChunk: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    snapshot = try SnapshotDescriptor(decoding: &input)
    offset = try input.read()
    bytes = try input.readPrefixedBytes("snapshot chunk", limit: Self.byteLimit)
    guard offset <= snapshot.byteCount, UInt64(bytes.count) <= snapshot.byteCount - offset else {
      throw .invalid("chunk offset")
    }
    guard snapshot.metadata.index > .zero else { throw .invalid("snapshot index") }
  }

  package func encode(into output: inout [UInt8]) {
    snapshot.encode(into: &output)
    output.append(littleEndian: offset)
    output.append(prefixed: bytes)
  }
}

extension SnapshotReceipt: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    index = try LogIndex(validating: &input)
    checksum = try input.read()
    byteCount = try input.read()
    hasGap = try input.readFlag("gap")
  }

  package func encode(into output: inout [UInt8]) {
    index.encode(into: &output)
    output.append(littleEndian: checksum)
    output.append(littleEndian: byteCount)
    output.append(hasGap ? 1 : 0)
  }
}

package import RoostBase

/// An asynchronous notification from a node to a client.
///
///     offset  size  field
///     0       1     kind   1 lock resolved, 2 lock lost, 16 watch
///     1       ...   body
package enum Event: Hashable, Sendable {
  /// A pending `acquire` has completed (kind 1).
  ///
  /// The body is the request's sequence number (8 bytes) and its final reply.
  case lockResolved(SequenceNumber, Reply)
  /// An operator has revoked a lock grant (kind 2).
  ///
  /// The body is the fencing token (8 bytes) and the lock name (2+n).
  case lockLost(token: UInt64, name: [UInt8])
  /// Changes observed by one or more watches (kind 16).
  case watch(WatchEvent)
}

/// A batch of changes for one or more watches on the same connection (event kind 16).
///
/// Watches that would receive identical events at the same time share one message.
///
///     size  field
///     4     watch count   at least 1
///     8n    watch IDs     assigned by the client, without duplicates
///     8     revision      all changes through this revision have been sent, unless bit 0 is set
///     1     flags         bit 0: more changes follow for this revision; bit 1: watches cancelled
///     8     oldest        if cancelled, the oldest revision that can be watched, or 0 if the user
///                         lost read permission; otherwise 0
///     4     change count  0 for a progress notification
///     ...   changes
package struct WatchEvent: Hashable, Sendable {
  /// A change to a single key.
  ///
  ///     size  field
  ///     1     flags     bit 0: key was deleted; bit 1: `previous` is present
  ///     ...   entry     a `KeyValue`; for a deletion, only the key and modification revision apply
  ///     ...   previous  a `KeyValue`
  package struct Change: Hashable, Sendable {
    package let isRemoval: Bool
    package let entry: KeyValue
    package let previous: KeyValue?

    package init(isRemoval: Bool, entry: KeyValue, previous: KeyValue? = nil) {
      self.isRemoval = isRemoval
      self.entry = entry
      self.previous = previous
    }
  }

  /// The IDs of one or more watches that receive this event.
  package let watches: [UInt64]
  package let revision: Revision
  package let hasMore: Bool
  /// The oldest watchable revision, if the watch was cancelled because of compaction.
  ///
  /// This is zero if the watch was cancelled because the user lost read permission, and `nil` if
  /// the watch is still active.
  package let compactedBelow: Revision?
  package let changes: [Change]

  package init(
    watches: [UInt64],
    revision: Revision,
    hasMore: Bool = false,
    compactedBelow: Revision? = nil,
    changes: [Change] = []
  ) {
    precondition(!watches.isEmpty, "watch event must have at least one watch ID")
    self.watches = watches
    self.revision = revision
    self.hasMore = hasMore
    self.compactedBelow = compactedBelow
    self.changes = changes
  }
}

extension Event: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    switch try input.read(UInt8.self) {
    case 1:
      let sequence = try SequenceNumber(decoding: &input)
      self = .lockResolved(sequence, try Reply(decoding: &input))
    case 2: self = .lockLost(token: try input.read(), name: try input.readLockName())
    case 16: self = .watch(try WatchEvent(decoding: &input))
    default: throw .invalid("event kind")
    }
  }

  package func encode(into output: inout [UInt8]) {
    switch self {
    case .lockResolved(let sequence, let reply):
      output.append(1)
      sequence.encode(into: &output)
      reply.encode(into: &output)
    case .lockLost(let token, let name):
      output.append(2)
      output.append(littleEndian: token)
      output.append(short: name)
    case .watch(let event):
      output.append(16)
      event.encode(into: &output)
    }
  }
}

extension WatchEvent: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    watches = try input.readWatches()
    revision = try Revision(decoding: &input)
    let flags = try input.read(UInt8.self)
    guard flags < 4 else { throw .invalid("watch flags") }
    hasMore = flags & 1 != 0
    let oldest = try Revision(decoding: &input)
    guard flags & 2 != 0 || oldest == .zero else { throw .invalid("oldest revision") }
    compactedBelow = flags & 2 == 0 ? nil : oldest
    changes = try input.readList()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: UInt32(watches.count))
    output.append(littleEndian: watches)
    revision.encode(into: &output)
    output.append((hasMore ? 1 : 0) | (compactedBelow == nil ? 0 : 2))
    (compactedBelow ?? .zero).encode(into: &output)
    output.append(list: changes)
  }
}

extension Span<UInt8> {
  fileprivate mutating func readWatches() throws(WireError) -> [UInt64] {
    let count = Int(try read(UInt32.self))
    guard count > 0 else { throw .invalid("watch count") }
    guard self.count / 8 >= count else {
      throw .truncated(needed: 8 * count, available: self.count)
    }
    var watches: [UInt64] = []
    watches.reserveCapacity(count)
    for _ in 0..<count { watches.append(try read()) }
    return watches
  }
}

extension WatchEvent.Change: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let flags = try input.read(UInt8.self)
    guard flags < 4 else { throw .invalid("change flags") }
    isRemoval = flags & 1 != 0
    entry = try KeyValue(decoding: &input)
    previous = flags & 2 == 0 ? nil : try KeyValue(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    output.append((isRemoval ? 1 : 0) | (previous == nil ? 0 : 2))
    entry.encode(into: &output)
    previous?.encode(into: &output)
  }
}

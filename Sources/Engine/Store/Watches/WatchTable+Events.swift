import RoostBase
import RoostWire

/// Encoding of watch events.
extension WatchTable {
  /// A batch of changes to deliver, whose last revision may be incomplete.
  struct ChangeBatch {
    let positions: ArraySlice<UInt64>
    /// The last revision in the batch, which is complete unless `hasMore` is `true`.
    let lastRevision: Revision
    var hasMore = false
    /// Whether other groups may receive the same changes next, so the encoding is worth caching.
    var isShared = false
  }

  /// The watches on one connection that receive the same event.
  struct Recipients {
    let connection: UInt64
    let watches: [UInt64]
    let wantsPrevious: Bool

    init(_ watches: [UInt64], of group: WatchGroup) {
      connection = group.connection
      self.watches = watches
      wantsPrevious = group.request.wantsPrevious
    }

    init(_ watcher: Watcher) {
      connection = watcher.id.connection
      watches = [watcher.id.watch]
      wantsPrevious = watcher.request.wantsPrevious
    }
  }

  /// The cached encoding of an event's changes.
  struct CachedEventBody: Sendable {
    var positions: ArraySlice<UInt64> = []
    var hasPrevious = false
    var bytes: [UInt8] = []
  }

  /// A progress or cancellation event, which carries no changes.
  enum Notice {
    case progress(lastRevision: Revision)
    case cancelled(Revision, compactedBelow: Revision)
  }

  /// Returns whether the credential still has permission to read the range.
  func canReceive(
    _ range: KeyRange,
    _ credential: Credential,
    _ state: ReplicatedState
  ) -> Bool {
    state.authorizationError(of: .read(range), by: credential) == nil
  }

  /// Encodes a batch as events, splitting it at about `fragmentByteCount` bytes, and returns the
  /// total number of bytes encoded.
  ///
  /// The connection must still be open.
  @discardableResult
  mutating func send(
    _ batch: ChangeBatch,
    to recipients: Recipients,
    _ state: ReplicatedState,
    _ output: inout WatchOutput
  ) -> Int {
    let changes = state.keyspace.changes
    let initialByteCount = output.bytes.count
    var remaining = batch.positions
    while !remaining.isEmpty {
      var byteCount = 0
      let end = remaining.firstIndex { position in
        defer {
          byteCount += changes[position].eventByteCount(withPrevious: recipients.wantsPrevious)
        }
        return byteCount >= fragmentByteCount
      }
      let fragment = remaining[remaining.startIndex..<(end ?? remaining.endIndex)]
      remaining = remaining[fragment.endIndex...]
      guard let last = fragment.last else { break }
      let revision = changes[last].revision
      let nextRevision = remaining.first.map { changes[$0].revision }
      let start = output.bytes.count
      output.bytes.appendHeader(
        of: recipients.watches,
        nextRevision == nil ? batch.lastRevision : revision,
        flags: (nextRevision.map { $0 == revision } ?? batch.hasMore) ? 1 : 0,
        count: fragment.count
      )
      if batch.isShared {
        appendShared(fragment, withPrevious: recipients.wantsPrevious, state, &output)
      } else {
        for position in fragment {
          changes[position].encode(withPrevious: recipients.wantsPrevious, into: &output.bytes)
        }
      }
      didAppend(from: start, to: recipients, &output)
    }
    return output.bytes.count - initialByteCount
  }

  private mutating func appendShared(
    _ positions: ArraySlice<UInt64>,
    withPrevious: Bool,
    _ state: ReplicatedState,
    _ output: inout WatchOutput
  ) {
    if cachedBody.positions != positions || cachedBody.hasPrevious != withPrevious {
      cachedBody = CachedEventBody(positions: positions, hasPrevious: withPrevious)
      for position in positions {
        state.keyspace.changes[position].encode(
          withPrevious: withPrevious,
          into: &cachedBody.bytes
        )
      }
    }
    output.bytes += cachedBody.bytes
  }

  /// Appends a progress or cancellation event.
  mutating func send(_ notice: Notice, to recipients: Recipients, _ output: inout WatchOutput) {
    let start = output.bytes.count
    switch notice {
    case .progress(let revision):
      output.bytes.appendHeader(of: recipients.watches, revision, flags: 0, count: 0)
    case .cancelled(let revision, let oldestRevision):
      let event = WatchEvent(
        watches: recipients.watches,
        revision: revision,
        compactedBelow: oldestRevision
      )
      Event.watch(event).encode(into: &output.bytes)
    }
    didAppend(from: start, to: recipients, &output)
  }

  private mutating func didAppend(
    from start: Int,
    to recipients: Recipients,
    _ output: inout WatchOutput
  ) {
    let end = output.bytes.count
    output.events.append((recipients.connection, recipients.watches.count, start..<end))
    connections[recipients.connection]?.unsentBytes += end - start
  }
}

extension [UInt8] {
  /// Appends the header of an `Event.watch` that doesn't cancel its watches.
  fileprivate mutating func appendHeader(
    of watches: [UInt64],
    _ revision: Revision,
    flags: UInt8,
    count: Int
  ) {
    append(16)
    append(littleEndian: UInt32(watches.count))
    append(littleEndian: watches)
    append(littleEndian: revision.rawValue)
    append(flags)
    append(littleEndian: UInt64(0))
    append(littleEndian: UInt32(count))
  }
}

extension KeyChange {
  private var previousLiveRecord: KeyRecord? { previous.flatMap { $0.isTombstone ? nil : $0 } }

  /// Returns the number of bytes that ``encode(withPrevious:into:)`` appends.
  func eventByteCount(withPrevious: Bool) -> Int {
    1 + record.encodedByteCount(withValue: true)
      + (withPrevious ? previousLiveRecord?.encodedByteCount(withValue: true) ?? 0 : 0)
  }

  /// Appends the change as a `WatchEvent.Change`.
  func encode(
    withPrevious: Bool,
    into output: inout [UInt8]
  ) {
    let previous = withPrevious ? previousLiveRecord : nil
    output.append((record.isTombstone ? 1 : 0) | (previous == nil ? 0 : 2))
    record.encode(into: &output)
    previous?.encode(into: &output)
  }
}

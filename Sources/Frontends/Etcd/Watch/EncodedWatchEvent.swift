import RoostBase
import RoostCodec
import RoostWire

/// A watch event together with the etcd encoding of its changes.
///
/// The changes are encoded once and shared by all watches that receive the event.
struct EncodedWatchEvent: Sendable {
  /// The most recent large encoding, which other connections' copies of the event reuse.
  private struct SharedChanges: Sendable {
    let bytes: [UInt8]
  }

  /// The revision of the last change, or the watches' progress if there are no changes.
  private(set) var revision: Revision
  let hasMore: Bool
  let compactedBelow: Revision?
  /// A nonzero number that is unique within the connection.
  let id: UInt64
  /// The changes, encoded as the repeated `events` field (11) of a `WatchResponse`.
  private(set) var changes: [UInt8]
  /// The revisions before the last, each with the offset in ``changes`` at which it ends.
  private var earlierRevisions: [(revision: Revision, end: Int)] = []

  init(_ event: WatchEvent, id: UInt64, _ context: inout CodecContext) {
    revision = event.changes.first?.entry.modified ?? event.revision
    hasMore = event.hasMore
    compactedBelow = event.compactedBelow
    self.id = id
    var bytes: [UInt8] = []
    for change in event.changes {
      if change.entry.modified != revision { earlierRevisions.append((revision, bytes.count)) }
      revision = change.entry.modified
      Self.encode(change, into: &bytes, &context.budget)
    }
    if bytes.count >= 16 << 10 {
      if let shared = context.shared[SharedChanges.self], shared.bytes.compare(to: bytes) == 0 {
        bytes = shared.bytes
      } else {
        context.shared[SharedChanges.self] = SharedChanges(bytes: bytes)
      }
    }
    changes = bytes
  }

  /// Creates one event from consecutive ones, none of which is a fragment unless it is alone.
  init(combining events: [EncodedWatchEvent]) {
    self = events[events.count - 1]
    earlierRevisions = []
    if events.count > 1 { changes = events.reduce(into: []) { $0 += $1.changes } }
  }

  var revisionCount: Int { earlierRevisions.count + 1 }
  var firstRevision: Revision { earlierRevisions.first?.revision ?? revision }

  /// Returns an event with only one of the revisions, given its position among them.
  func revision(at index: Int) -> EncodedWatchEvent {
    guard !earlierRevisions.isEmpty else { return self }
    let start = index == 0 ? 0 : earlierRevisions[index - 1].end
    let (revision, end) =
      index < earlierRevisions.count ? earlierRevisions[index] : (self.revision, changes.count)
    var event = self
    event.revision = revision
    event.changes = Array(changes[start..<end])
    event.earlierRevisions = []
    return event
  }

  /// Appends a change as an element of the `events` field of a `WatchResponse`.
  static func encode(
    _ change: WatchEvent.Change,
    into bytes: inout [UInt8],
    _ budget: inout WorkBudget
  ) {
    let start = bytes.count
    bytes.append(message: 11) { output in
      output.append(field: 1, change.isRemoval)
      if change.isRemoval {
        output.append(message: 2) { entry in
          entry.append(field: 1, change.entry.key)
          entry.append(field: 3, change.entry.modified.rawValue)
        }
      } else {
        change.entry.encodeForEtcd(field: 2, into: &output)
      }
      change.previous?.encodeForEtcd(field: 3, into: &output)
    }
    budget.charge(keys: 2)
    budget.charge(bytes: 2 * (bytes.count - start))
  }
}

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

  let revision: Revision
  let hasMore: Bool
  let compactedBelow: Revision?
  /// A nonzero number that is unique within the connection.
  let id: UInt64
  /// The changes, encoded as the repeated `events` field (11) of a `WatchResponse`.
  private(set) var changes: [UInt8]

  init(_ event: WatchEvent, id: UInt64, _ context: inout CodecContext) {
    revision = event.revision
    hasMore = event.hasMore
    compactedBelow = event.compactedBelow
    self.id = id
    var bytes = Self.encode(event.changes, &context.budget)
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
    if events.count > 1 { changes = events.reduce(into: []) { $0 += $1.changes } }
  }

  /// Returns the changes as the repeated `events` field of a `WatchResponse`.
  static func encode(_ changes: [WatchEvent.Change], _ budget: inout WorkBudget) -> [UInt8] {
    var bytes: [UInt8] = []
    for change in changes {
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
    }
    budget.charge(keys: 2 * changes.count)
    budget.charge(bytes: 2 * bytes.count)
    return bytes
  }
}

import RoostWire

/// A watch event together with the etcd encoding of its changes.
///
/// The changes are encoded once and shared by all watches that receive the event.
struct EncodedWatchEvent: Sendable {
  let event: WatchEvent
  /// The changes, encoded as the repeated `events` field (11) of a `WatchResponse`.
  let changes: [UInt8]

  init(_ event: WatchEvent) {
    self.event = event
    var bytes: [UInt8] = []
    for change in event.changes {
      bytes.append(message: 11) { output in
        output.append(field: 1, change.isRemoval)
        output.append(message: 2) { entry in
          if change.isRemoval {
            entry.append(field: 1, change.entry.key)
            entry.append(field: 3, change.entry.modified.etcdRevision)
          } else {
            change.entry.encodeForEtcd(into: &entry)
          }
        }
        if let previous = change.previous {
          output.append(message: 3) { previous.encodeForEtcd(into: &$0) }
        }
      }
    }
    changes = bytes
  }
}

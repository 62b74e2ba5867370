import RoostWire

/// News of watches, with its changes as etcd's clients read them.
///
/// Many watches may be told the same: it is encoded once.
struct EncodedWatchEvent: Sendable {
  let event: WatchEvent
  /// The changes, each as field 11 of a `WatchResponse`.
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
            entry.append(field: 3, change.entry.modified.inEtcd)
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

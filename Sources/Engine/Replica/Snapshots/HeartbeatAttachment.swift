import RoostBase

/// The values that the leader sends with each heartbeat, which are opaque to Raft.
///
///     bits     field
///     0 to 7   the snapshot writer's position in the membership, counting from 1; 0 if none
///     8 to 63  replicated index
struct HeartbeatAttachment {
  /// The zero-based position of the member that may save a snapshot, or `nil` if none may.
  let snapshotWriterPosition: Int?
  /// The last index that every member has, or 0 if it isn't known.
  let replicatedIndex: LogIndex
}

extension HeartbeatAttachment {
  init(rawValue: UInt64) {
    let writerNumber = Int(rawValue & 0xFF)
    snapshotWriterPosition = writerNumber == 0 ? nil : writerNumber - 1
    replicatedIndex = LogIndex(rawValue >> 8)
  }

  var rawValue: UInt64 {
    let writerNumber = snapshotWriterPosition.map { $0 + 1 } ?? 0
    return replicatedIndex.rawValue << 8 | UInt64(writerNumber)
  }
}

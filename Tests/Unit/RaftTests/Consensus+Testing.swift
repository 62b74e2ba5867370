import RoostBase

@testable import RoostRaft

extension RaftConfiguration {
  /// A configuration with limits small enough for tests to reach.
  static var tiny: RaftConfiguration {
    var settings = RaftConfiguration()
    settings.messageByteLimit = 96
    settings.inFlightMessageLimit = 2
    settings.inFlightByteLimit = 160
    settings.uncommittedByteLimit = 512
    settings.snapshotChunkByteLimit = 8
    settings.snapshotWindowByteLimit = 8
    settings.readRoundLimit = 1
    settings.maxPendingReads = 4
    settings.priorityDelay = .seconds(1)
    return settings
  }
}

extension Consensus {
  /// Removes the entries up to and including `index` from memory.
  ///
  /// Never compacts past the latest snapshot, so the snapshot covers every removed entry.
  mutating func compact(through index: LogIndex) {
    log.compact(through: min(index, snapshot?.metadata.index ?? .zero))
    compactMemberships()
    checkInvariants()
  }
}

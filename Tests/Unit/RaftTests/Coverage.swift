import RoostRaft

/// Counts the events that occur in a ``RaftCluster``.
struct Coverage {
  private(set) var counts: [Event: Int] = [:]

  enum Event: String, CaseIterable {
    case election, commit, truncation, rejection, newerTerm, localRead, failedRead
    case remoteRead, snapshotChunk, snapshotInstall, resumedSnapshot, joint, membershipSettled,
      transfer
  }

  mutating func record(_ core: Consensus, _ effects: Effects) {
    if effects.leaderChanged, core.isLeader { increment(.election) }
    if effects.commitIndex != nil { increment(.commit) }
    if effects.write.truncateFrom != nil { increment(.truncation) }
    increment(.failedRead, effects.readsFailed.count)
    increment(core.isLeader ? .localRead : .remoteRead, effects.readsReady.count)
    increment(.snapshotChunk, effects.snapshotChunks.count)
    if effects.snapshotToLoad != nil { increment(.snapshotInstall) }
    if effects.membershipChanged, core.isMembershipCommitted {
      increment(core.membership.phase == .settled ? .membershipSettled : .joint)
    }
    for envelope in effects.messages {
      switch envelope.message.body {
      case .rejected: increment(.rejection)
      case .newerTerm: increment(.newerTerm)
      case .timeoutNow: increment(.transfer)
      case .snapshotChunk(let chunk):
        if chunk.bytes.isEmpty, chunk.snapshot.metadata.index == core.snapshot?.metadata.index {
          increment(.resumedSnapshot)
        }
      default: break
      }
    }
  }

  mutating func add(_ other: Coverage) {
    for event in Event.allCases { increment(event, other.counts[event] ?? 0) }
  }

  private mutating func increment(_ event: Event, _ times: Int = 1) {
    if times > 0 { counts[event, default: 0] += times }
  }
}

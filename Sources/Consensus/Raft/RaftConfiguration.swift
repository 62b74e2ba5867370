/// Raft timeouts and limits, which should be identical on all members.
package struct RaftConfiguration: Hashable, Sendable {
  /// The interval between heartbeats.
  package var heartbeatInterval: Duration = .milliseconds(50)
  /// The range from the minimum election timeout to the time after which a silent member counts as
  /// unresponsive.
  ///
  /// An election timer doesn't use the whole range. It runs for the lower bound plus a random extra
  /// of up to a quarter of that bound. This is enough to avoid split votes, because if two nodes
  /// start a pre-vote together, the one with the higher ID yields.
  package var electionTimeout: ClosedRange<Duration> = .milliseconds(300) ... .milliseconds(600)
  /// Whether ``electionTimeout`` grows with the round trip between the voters.
  package var adaptsElectionTimeout = true
  /// The time the leader waits to piggyback a new commit index on an append before sending it
  /// separately.
  package var commitNoticeDelay: Duration = .milliseconds(1)
  /// The maximum total size of the entries in a message, in bytes.
  ///
  /// A message with a single entry may exceed this limit.
  package var messageByteLimit = 1 << 20
  /// The maximum number of unacknowledged appends per follower.
  package var inFlightMessageLimit = 64
  /// The maximum total size of unacknowledged entries per follower.
  package var inFlightByteLimit = 6 << 20
  /// The maximum total size of uncommitted entries, above which proposals are rejected.
  package var uncommittedByteLimit = 64 << 20
  /// The maximum size of a snapshot chunk.
  package var snapshotChunkByteLimit = 512 << 10
  /// The maximum number of snapshot bytes in flight per follower.
  ///
  /// Like ``inFlightByteLimit``, this keeps traffic within the connection's send buffer limit,
  /// above which messages are dropped.
  package var snapshotWindowByteLimit = 6 << 20
  /// The number of received but unwritten snapshot bytes above which a follower applies
  /// backpressure.
  package var unwrittenByteLimit = 16 << 20
  /// The maximum number of heartbeat rounds that can be in flight to confirm reads.
  ///
  /// Once the limit is reached, new reads wait and share the next round.
  package var readRoundLimit = 4
  /// The maximum number of reads waiting for a quorum or for the leader's reply.
  package var maxPendingReads = 65_536
  /// The time a higher-priority voter must stay healthy before leadership is transferred to it.
  package var priorityDelay: Duration = .seconds(5)

  package init() {}

  /// Throws if the configuration would make the cluster unstable or unable to make progress.
  package func validate() throws(RaftConfigurationError) {
    guard heartbeatInterval > .zero else { throw .notPositive("heartbeat interval") }
    guard electionTimeout.lowerBound >= heartbeatInterval * 3 else { throw .electionTooShort }
    guard electionTimeout.upperBound >= electionTimeout.lowerBound * 5 / 4 else {
      throw .electionRangeTooNarrow
    }
    guard electionTimeout.upperBound <= .seconds(3600) else { throw .electionTooLong }
    guard commitNoticeDelay >= .zero, commitNoticeDelay <= heartbeatInterval else {
      throw .invalidCommitNoticeDelay
    }
    for (name, limit) in [
      ("message byte limit", messageByteLimit),
      ("in-flight message limit", inFlightMessageLimit),
      ("in-flight byte limit", inFlightByteLimit),
      ("uncommitted byte limit", uncommittedByteLimit),
      ("snapshot chunk byte limit", snapshotChunkByteLimit),
      ("snapshot window byte limit", snapshotWindowByteLimit),
      ("unwritten byte limit", unwrittenByteLimit),
      ("read round limit", readRoundLimit),
      ("pending read limit", maxPendingReads),
    ] {
      guard limit > 0 else { throw .notPositive(name) }
    }
    guard snapshotChunkByteLimit <= SnapshotChunk.byteLimit else { throw .chunkTooLarge }
  }

  /// The minimum election timeout, which is also how long a follower ignores vote requests after
  /// contact with the leader.
  var minElectionTimeout: Duration { electionTimeout.lowerBound }
}

/// An error that describes an invalid ``RaftConfiguration``.
package enum RaftConfigurationError: Error, Equatable {
  case notPositive(String)
  case electionTooShort
  case electionRangeTooNarrow
  case electionTooLong
  case invalidCommitNoticeDelay
  case chunkTooLarge
}

extension RaftConfigurationError: CustomStringConvertible {
  package var description: String {
    switch self {
    case .notPositive(let name): "the \(name) must be greater than zero"
    case .electionTooShort: "the election timeout must be at least three heartbeat intervals"
    case .electionRangeTooNarrow:
      "the maximum election timeout must be at least 1.25 times the minimum to avoid split votes"
    case .electionTooLong: "the election timeout must be at most an hour"
    case .invalidCommitNoticeDelay:
      "the commit notice delay must be between 0 and the heartbeat interval"
    case .chunkTooLarge: "the snapshot chunk limit must be at most \(SnapshotChunk.byteLimit) bytes"
    }
  }
}

package import RoostBase

// What the exhaustive search needs so that two nodes that will act alike are equal.

extension Consensus {
  /// Sets every moment that the node remembers to `now`, and its dice to nothing.
  ///
  /// For a search in which time stands still and timers run out when the search says so. The rounds
  /// of a leader and the attempts of a candidate keep their numbers: these are names.
  package mutating func freezeTime(at now: Instant) {
    random = SplitMix64(seed: 0)
    electionDeadline = now
    rejectsVotesUntil = now
    following?.lastContact = now
    if following?.readRetryDeadline != nil { following?.readRetryDeadline = now }
    leadership?.freezeTime(at: now)
  }

  /// The same node in a cluster whose members have other names.
  ///
  /// `name` must give each member one that is of the same kind in every membership that the node
  /// knows, so that all memberships stay as they are.
  package func renamed(_ name: (NodeID) -> NodeID) -> Consensus {
    var copy = self
    copy.id = name(id)
    copy.hardState.vote = name(vote)
    if let following { copy.following?.leader = name(following.leader) }
    copy.candidacy = candidacy?.renamed(name)
    copy.leadership?.rename(name)
    return copy
  }
}

extension CandidateState {
  fileprivate func renamed(_ name: (NodeID) -> NodeID) -> CandidateState {
    var copy = CandidateState(kind, round: round)
    for voter in granted { copy.grant(by: name(voter)) }
    return copy
  }
}

extension LeaderState {
  fileprivate mutating func freezeTime(at now: Instant) {
    clock = ClusterClock(time: clock.time, now: now)
    heartbeatDeadline = now
    noticeDeadline = nil
    quorumCheckStart = now
    transfer?.deadline = now
    // The search decides by itself when a leader hands over or steps down.
    localWrite = nil
    preferred?.since = now
    for slot in progress.indices {
      progress[slot].transfer?.freezeTime(at: now)
      if progress[slot].lastContact != nil { progress[slot].lastContact = now }
      progress[slot].catchUp?.startedAt = now
    }
  }

  fileprivate mutating func rename(_ name: (NodeID) -> NodeID) {
    for slot in progress.indices { progress[slot].id = name(progress[slot].id) }
    progress.sort { $0.id < $1.id }
    for slot in reads.indices {
      if case .follower(let follower, let ticket) = reads[slot].source {
        reads[slot].source = .follower(name(follower), ticket)
      }
    }
    if let target = transfer?.target { transfer?.target = name(target) }
    if snapshotWriter > .zero { snapshotWriter = name(snapshotWriter) }
    if let known = preferred?.id { preferred?.id = name(known) }
  }
}

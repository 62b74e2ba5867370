import RoostBase
import RoostRaft
import RoostWire

/// Delays client requests for a short time after a node loses its leader.
///
/// An election usually finishes within that time. The requests then proceed immediately, instead of
/// failing and waiting for their clients' next retry.
struct ElectionHold: Sendable {
  /// The end of the current hold, or `nil` if there is none.
  private(set) var deadline: Instant?
  /// The held writes in arrival order, whose memory is charged to their connections.
  var writes: [(bytes: [UInt8], client: ClientTicket)] = []
  private var hadLeader = false

  /// Returns whether a new write must wait, which it also does to stay behind earlier ones.
  func holdsWrites(hasLeader: Bool) -> Bool {
    deadline != nil || !writes.isEmpty || hadLeader && !hasLeader
  }

  /// Starts a hold if the leader was just lost, or ends one that has a leader or has timed out.
  mutating func update(hasLeader: Bool, timeout: @autoclosure () -> Duration, now: Instant) {
    if hasLeader || now >= deadline ?? .distantFuture {
      deadline = nil
    } else if hadLeader {
      deadline = now.advanced(by: timeout())
    }
    hadLeader = hasLeader
  }
}

extension Replica {
  /// Whether this node knows a leader and has no failure hint for it.
  var hasUsableLeader: Bool { leader != .zero && !consensus.suspectsLeader }

  /// Updates the hold, and resubmits the held writes once it has ended.
  mutating func updateElectionHold(now: Instant, into effects: inout ReplicaEffects) {
    let interval = consensus.settings.heartbeatInterval
    electionHold.update(hasLeader: hasUsableLeader, timeout: interval * 3, now: now)
    guard electionHold.deadline == nil, !electionHold.writes.isEmpty else { return }
    let writes = electionHold.writes
    electionHold.writes = []
    for (bytes, client) in writes {
      handleRequest(bytes.span, from: client, now: now, into: &effects)
    }
  }
}

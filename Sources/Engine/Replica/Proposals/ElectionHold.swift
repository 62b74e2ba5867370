import RoostBase

/// Delays client requests for a short time after a node loses its leader.
///
/// An election usually finishes within that time. The requests then proceed immediately, instead of
/// failing and waiting for their clients' next retry.
struct ElectionHold: Sendable {
  /// The end of the current hold, or `nil` if there is none.
  private(set) var deadline: Instant?
  /// The held writes in arrival order, whose memory is charged to their users.
  var writes = ReleasingQueue<(bytes: [UInt8], client: ClientTicket)>()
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

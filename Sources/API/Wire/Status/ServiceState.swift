package import RoostBase

/// Whether a node can serve clients, and if not, whether they should leave it.
///
/// The replica determines this once per turn. Each protocol handles it in exhaustive switches, in
/// the way that its clients expect.
package enum ServiceState: Equatable, Sendable {
  /// The node has a leader, and is up to date or catching up.
  case serving
  /// The node has no leader that applies entries, and another node may be no better.
  case leaderless(since: Instant)
  /// Another node would be better, because this one is empty or removed (`notMember`), has
  /// `diverged`, or is stuck behind its leader (`replicaTooStale`).
  ///
  /// For a stuck node, `since` is the time of its last progress.
  case unavailable(ErrorCode, since: Instant, isDiskFull: Bool)

  /// The lag beyond which a serving node's clients would be better off on another node.
  package static var maxLagNanoseconds: UInt64 { 3_000_000_000 }
  /// The time for which a stream waits for its node to serve again.
  private static let streamTimeout = Duration.seconds(10)
  /// The time for which the calls on a removed node may finish.
  package static let removalTimeout = Duration.seconds(1)
  private static let minRetryTimeout = Duration.milliseconds(100)

  /// Returns the time at which the node ends the streams that must leave it in this state.
  ///
  /// The timeout counts from `connectionTime` at the earliest, so that a client that comes back
  /// doesn't reconnect in a loop.
  package func streamDeadline(connectionTime: Instant = Instant(nanoseconds: 0)) -> Instant {
    switch self {
    case .serving: .distantFuture
    case .unavailable(.notMember, let since, _):
      max(since, connectionTime).advanced(by: Self.removalTimeout)
    case .leaderless(let since), .unavailable(_, let since, _):
      max(since, connectionTime).advanced(by: Self.streamTimeout)
    }
  }

  /// Returns what is left of a request's time to wait for a leader, counted from the leader's loss.
  package func remainder(of timeout: Duration, now: Instant) -> Duration {
    switch self {
    case .serving, .unavailable: timeout
    case .leaderless(let since):
      max(timeout - .nanoseconds(now.nanoseconds(since: since)), Self.minRetryTimeout)
    }
  }
}

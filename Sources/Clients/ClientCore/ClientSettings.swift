import RoostBase
import RoostWire

/// The timeouts, retry policy, and limits of a `ClientMachine`.
package struct ClientSettings: Hashable, Sendable {
  /// The way mutating requests are identified for deduplication.
  package enum Identity: Hashable, Sendable {
    /// A random 128-bit ID, which saves short-lived programs the round trip to open a session.
    case oneShot
    /// A sequence number in a session that expires unless it is renewed within `ttl`.
    case session(ttl: Duration)
  }

  package var identity = Identity.oneShot
  /// The timeout for connecting to an endpoint.
  ///
  /// The handshake that follows has its own timeout of the same length, plus four round trips. Once
  /// attempts to an endpoint have timed out, later ones are allowed to run longer, but calls still
  /// move to the next endpoint after this time.
  package var connectTimeout = Duration.milliseconds(450)
  /// The time to wait for data from a node before sending a liveness probe.
  ///
  /// It applies only while a response or event is expected. The connection is closed if the probe
  /// gets no response within this time and four round trips.
  package var idleTimeout = Duration.milliseconds(700)
  /// The shorter timeout that replaces ``idleTimeout`` when failing over is cheap.
  ///
  /// It applies while the client awaits a response, if there is another endpoint and every call in
  /// flight is small and can be resent there.
  package var responseTimeout = Duration.milliseconds(150)
  /// Whether a call fails before its deadline once every endpoint has failed twice, or once nodes
  /// have reported for ``quorumTimeout`` that there is no leader.
  package var failsFast = true
  /// Whether to try the endpoints in the given order instead of a random one.
  package var prefersFirstEndpoint = true
  /// Whether the client may open a second connection to an endpoint to look for a better node.
  ///
  /// This helps if a DNS name or a load balancer leads to several nodes. An in-process client turns
  /// it off, because each of its endpoints always reaches the same node.
  package var opensSpareConnections = true
  /// The lag above which the client considers a node stale and looks for a better one.
  ///
  /// See ``NodeSelector`` for the definition of lag, and ``failsFast`` for this timeout's other
  /// use.
  package var quorumTimeout = Duration.seconds(3)
  /// The delay before retrying a call.
  package var retryDelay = Duration.milliseconds(20)
  /// The maximum lifetime of a one-shot request ID, which the cluster limits to one minute.
  package var oneShotLifetime = Duration.seconds(45)
  /// The maximum number of unread bytes per watch.
  ///
  /// A watch that exceeds this limit is suspended and later resumes from history.
  package var watchByteBudget = 4 << 20
  /// The maximum span of a session's unacknowledged sequence numbers.
  package var requestWindow = SequenceWindow.maxSize
  /// The maximum number of grants that are checked with each renewal of the session.
  package var grantsPerRenewal = CommandLimits.maxGrantsPerRenewal
  package var leasesPerRenewal = CommandLimits.maxLeasesPerRenewal
  /// A human-readable label that identifies the session to operators.
  package var label: [UInt8] = []

  package init() {}

  /// The time after which a node is probed even if it keeps sending data.
  ///
  /// While the client waits for a node, it already sends a probe after ``idleTimeout`` of silence.
  /// This interval is longer, so it adds no probes on a quiet connection.
  var probeIntervalNanoseconds: UInt64 { 2 * idleTimeout.wholeNanoseconds }
}

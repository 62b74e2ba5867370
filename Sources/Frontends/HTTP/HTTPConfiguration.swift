import RoostWire

/// The settings and request limits of the HTTP frontend.
package struct HTTPConfiguration: Sendable {
  /// The host names to accept in addition to IP addresses, `localhost`, and the node's own names.
  ///
  /// ``HostValidator`` restricts requests for other hosts to prevent DNS rebinding attacks.
  package var hosts: [String]
  /// Routes registered by other modules.
  package var routes: [HTTPRoute]

  /// The maximum combined size of the request line and headers, in bytes.
  package var headByteLimit = 16 << 10
  /// The maximum body size in bytes, which matches the request size limit of the native protocol.
  package var bodyByteLimit = Request.byteLimit
  /// The maximum body size in bytes for a request that doesn't need authentication.
  package var publicBodyByteLimit = 2 << 10
  /// The time allowed to receive a complete request, measured from its first byte.
  package var requestReadTimeout = Duration.seconds(30)
  /// The time after which an idle connection is closed.
  package var idleTimeout = Duration.seconds(120)
  /// The maximum time that the server retries a request while the cluster has no leader.
  package var retryTimeout = Duration.seconds(5)
  /// The interval between cluster status updates on `/v1/live`.
  package var liveUpdateInterval = Duration.milliseconds(250)

  package init(hosts: [String] = [], routes: [HTTPRoute] = []) {
    self.hosts = hosts
    self.routes = routes
  }
}

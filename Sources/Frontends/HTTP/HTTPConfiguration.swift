import RoostWire

/// What an operator may set about HTTP, and the limits that hold for every request.
package struct HTTPConfiguration: Sendable {
  /// Names by which clients may call this node, besides numeric addresses and `localhost`.
  ///
  /// A page of another site can make a browser send requests to any address, but not under a name of our choice. So a
  /// request for an unknown name is refused.
  package var hosts: [String]
  /// Routes registered by other modules.
  package var routes: [HTTPRoute]

  /// The longest request line with all header fields.
  package var headByteLimit = 16 << 10
  /// The longest body: as long as the longest request of Roost's own protocol.
  package var bodyByteLimit = Request.byteLimit
  /// How long a request may take to arrive, from its first byte on.
  package var requestReadTimeout = Duration.seconds(30)
  /// How long a connection may stay without a request.
  package var idleTimeout = Duration.seconds(120)
  /// How long the server repeats a request while the cluster has no leader.
  package var retryTimeout = Duration.seconds(5)
  /// How often a live page is told how the cluster is.
  package var liveUpdateInterval = Duration.milliseconds(250)

  package init(hosts: [String] = [], routes: [HTTPRoute] = []) {
    self.hosts = hosts
    self.routes = routes
  }
}

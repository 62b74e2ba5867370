/// What a client may do on one connection of HTTP/2.
package struct HTTP2Limits: Sendable {
  /// The longest frame; the least that the protocol allows, and what etcd says.
  package var frameByteCount = 16_384
  /// The longest compressed header block, and the longest list of fields that it may stand for.
  package var headerByteCount = 64 << 10
  /// Requests at the same time.
  package var streams = 10_000
  /// What may be on its way to this node, for one request and for all together.
  package var streamWindow = 1 << 20
  package var connectionWindow = 4 << 20
  /// Frames a second that carry nothing of a request; each request that ends well allows some more.
  package var idleFrames = 10_000

  package init() {}
}

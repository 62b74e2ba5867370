/// Resource limits for an HTTP/2 connection.
package struct HTTP2Limits: Sendable {
  /// The maximum inbound frame size in bytes.
  ///
  /// As in etcd, the default is the lowest limit that HTTP/2 allows.
  package var maxFrameSize = 16_384
  /// The maximum size of a header block in bytes, both before and after decompression.
  package var maxHeaderListSize = 64 << 10
  package var maxConcurrentStreams = 10_000
  /// The initial receive window of a stream in bytes.
  ///
  /// It is small because every stream can use it without asking. Larger messages get their window
  /// when the connection has room for them.
  package var streamWindow = 16 << 10
  package var connectionWindow = 4 << 20
  /// The number of frames without request data that a client may send per second.
  ///
  /// Each completed response allows the client a few more such frames.
  package var overheadFramesPerSecond = 10_000

  package init() {}
}

import Synchronization

/// A bidirectional, in-memory connection between a client and a node in the same process.
///
/// The buffers are unbounded because both ends apply their own flow control.
package final class MemoryPipe: Sendable {
  /// One end of the pipe.
  package enum End: Sendable { case client, node }

  private struct Buffer {
    var bytes: [UInt8] = []
    var isClosed = false
  }

  private let buffers = Mutex((toClient: Buffer(), toNode: Buffer()))
  private let wakeClient: @Sendable () -> Void
  private let wakeNode: @Sendable () -> Void

  /// Creates a pipe with callbacks that notify each end when it becomes readable.
  package init(
    wakeClient: @escaping @Sendable () -> Void,
    wakeNode: @escaping @Sendable () -> Void
  ) {
    self.wakeClient = wakeClient
    self.wakeNode = wakeNode
  }

  /// Sends bytes to the opposite end.
  package func write(_ bytes: some Sequence<UInt8>, from end: End) {
    buffers.withLock { buffers in
      if end == .client { buffers.toNode.bytes += bytes } else { buffers.toClient.bytes += bytes }
    }
    wakePeer(of: end)
  }

  /// Reads up to `limit` bytes and reports whether the pipe is closed and fully drained.
  package func read(upTo limit: Int = .max, at end: End) -> (bytes: [UInt8], isClosed: Bool) {
    buffers.withLock { buffers in
      end == .client
        ? Self.take(limit, from: &buffers.toClient) : Self.take(limit, from: &buffers.toNode)
    }
  }

  private static func take(
    _ limit: Int,
    from buffer: inout Buffer
  ) -> (bytes: [UInt8], isClosed: Bool) {
    var chunk: [UInt8] = []
    if buffer.bytes.count <= limit {
      swap(&chunk, &buffer.bytes)
    } else {
      chunk = Array(buffer.bytes.prefix(limit))
      buffer.bytes.removeFirst(limit)
    }
    return (chunk, buffer.isClosed && buffer.bytes.isEmpty)
  }

  /// Returns whether `end` has data to read or the pipe is closed.
  package func isReadable(at end: End) -> Bool {
    buffers.withLock { buffers in
      let buffer = end == .client ? buffers.toClient : buffers.toNode
      return !buffer.bytes.isEmpty || buffer.isClosed
    }
  }

  /// Returns the number of bytes written by `end` that its peer hasn't read.
  package func unreadByteCount(from end: End) -> Int {
    buffers.withLock { end == .client ? $0.toNode.bytes.count : $0.toClient.bytes.count }
  }

  /// Closes the pipe in both directions, leaving buffered data available to read.
  package func close(at end: End) {
    buffers.withLock { buffers in
      buffers.toNode.isClosed = true
      buffers.toClient.isClosed = true
    }
    wakePeer(of: end)
  }

  private func wakePeer(of end: End) { if end == .client { wakeNode() } else { wakeClient() } }
}

/// A set of nodes that clients in the same process can connect to without sockets.
package protocol InProcessNodes: Sendable {
  /// The current time on the nodes' clock, in nanoseconds.
  var now: UInt64 { get }

  /// Connects to the node at index `endpoint`, or returns `nil` if it isn't running.
  func open(_ endpoint: Int, wakeClient wake: @escaping @Sendable () -> Void) -> MemoryPipe?
}

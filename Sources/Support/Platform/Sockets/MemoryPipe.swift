import Synchronization

/// A connection between a client and a node of one process: bytes in both directions, without a socket.
///
/// What one end writes, the other reads at once or later; there is no limit on what waits, since both ends bound what they ask for.
package final class MemoryPipe: Sendable {
  /// Who reads and writes.
  package enum End: Sendable { case client, node }

  private struct Buffer {
    var bytes: [UInt8] = []
    var isEnded = false
  }

  private let buffers = Mutex((toClient: Buffer(), toNode: Buffer()))
  private let wakeClient: @Sendable () -> Void
  private let wakeNode: @Sendable () -> Void

  /// A connection whose ends are woken when there is something to read.
  package init(
    wakeClient: @escaping @Sendable () -> Void,
    wakeNode: @escaping @Sendable () -> Void
  ) {
    self.wakeClient = wakeClient
    self.wakeNode = wakeNode
  }

  /// Writes for the other end.
  package func write(_ bytes: some Sequence<UInt8>, from end: End) {
    buffers.withLock { buffers in
      if end == .client { buffers.toNode.bytes += bytes } else { buffers.toClient.bytes += bytes }
    }
    wakeOther(than: end)
  }

  /// Takes what waits, up to so many bytes; `isEnded` is true once nothing can follow.
  package func read(upTo limit: Int = .max, at end: End) -> (bytes: [UInt8], isEnded: Bool) {
    buffers.withLock { buffers in
      end == .client
        ? Self.take(limit, from: &buffers.toClient) : Self.take(limit, from: &buffers.toNode)
    }
  }

  private static func take(_ limit: Int, from way: inout Buffer) -> (bytes: [UInt8], isEnded: Bool)
  {
    var taken: [UInt8] = []
    if way.bytes.count <= limit {
      swap(&taken, &way.bytes)
    } else {
      taken = Array(way.bytes.prefix(limit))
      way.bytes.removeFirst(limit)
    }
    return (taken, way.isEnded && way.bytes.isEmpty)
  }

  /// Whether an end has something to read, or its other end has closed.
  package func isReadable(at end: End) -> Bool {
    buffers.withLock { buffers in
      let way = end == .client ? buffers.toClient : buffers.toNode
      return !way.bytes.isEmpty || way.isEnded
    }
  }

  /// How much the other end has not read.
  package func unreadByteCount(from end: End) -> Int {
    buffers.withLock { end == .client ? $0.toNode.bytes.count : $0.toClient.bytes.count }
  }

  /// Ends the connection; the other end still reads what was written.
  package func close(at end: End) {
    buffers.withLock { buffers in
      buffers.toNode.isEnded = true
      buffers.toClient.isEnded = true
    }
    wakeOther(than: end)
  }

  private func wakeOther(than end: End) { if end == .client { wakeNode() } else { wakeClient() } }
}

/// Nodes that clients of the same process reach without a socket.
package protocol InProcessNodes: Sendable {
  /// The nodes' clock, in nanoseconds.
  var now: UInt64 { get }

  /// Opens a connection to one of them; nil if it does not run.
  func open(_ endpoint: Int, wakingClientBy wake: @escaping @Sendable () -> Void) -> MemoryPipe?
}

/// A running node, as the operating system sees it.
package protocol FuzzTarget: AnyObject {
  /// The CPU time that the node's event loop has used, in nanoseconds.
  var loopNanoseconds: UInt64 { get }
  /// The largest resident size that the process has had.
  var peakByteCount: UInt64 { get }
  var isRunning: Bool { get }
  /// The lines that the process has written to standard error.
  var logLines: [Substring] { get }
  /// The real time since the process started.
  var uptime: Duration { get }

  /// Starts a connection, or returns `nil` if that fails.
  func connect(over transport: FuzzTransport) -> (any FuzzChannel)?

  /// Blocks for a fraction of a millisecond.
  func pause()
}

package enum FuzzTransport: Equatable, Sendable {
  /// TLS without a client certificate.
  case tls
  /// TLS with a valid certificate for `user`, followed by DER certificates that it doesn't need.
  case certified(user: String, padding: [[UInt8]])
  /// Plain TCP to the port that requires TLS.
  case plaintext
  case adminSocket
}

/// A nonblocking connection, which closes when it is released.
package protocol FuzzChannel: AnyObject {
  /// Advances the handshake, and returns the number of bytes sent or `nil` if the peer is gone.
  func send(_ bytes: [UInt8]) -> Int?

  /// Returns the bytes that have arrived, or `nil` if the peer is gone.
  func receive(upTo byteLimit: Int) -> [UInt8]?
}

/// A client's end of a connection, with its buffers.
final class FuzzSocket {
  var unsent: ArraySlice<UInt8> = []
  var received: [UInt8] = []
  /// The number of bytes to send per turn, or more if the backlog is long.
  var fragmentSize = Int.max
  /// The number of bytes to read per turn.
  var readLimit = Int.max
  /// The number of bytes after which the client stops reading.
  var remainingReadCount = Int.max
  private var channel: (any FuzzChannel)?

  init(_ channel: (any FuzzChannel)?) { self.channel = channel }

  var isOpen: Bool { channel != nil }

  func close() {
    channel = nil
    unsent = []
  }

  /// Sends and receives as much as the limits allow, and returns whether any bytes moved.
  @discardableResult
  func exchange() -> Bool {
    let unsentCount = unsent.count
    let receivedCount = received.count
    var budget = min(max(fragmentSize, unsent.count / 8), unsent.count)
    while budget > 0 {
      // A failed send leaves the connection open, because its last replies can still be read.
      let count = channel?.send(Array(unsent.prefix(min(budget, 1 << 16)))) ?? unsent.count
      unsent = count < unsent.count ? unsent.dropFirst(count) : []
      budget = count == 0 ? 0 : min(budget - count, unsent.count)
    }
    let limit = min(readLimit, remainingReadCount, 4 << 20)
    while case let room = limit - (received.count - receivedCount), room > 0 {
      guard let bytes = channel?.receive(upTo: room) else {
        close()
        break
      }
      guard !bytes.isEmpty else { break }
      received += bytes
      remainingReadCount -= bytes.count
    }
    return unsent.count < unsentCount || received.count > receivedCount
  }
}

/// A connected socket with a send buffer.
///
/// Output is batched and flushed once per turn.
package final class ByteStream {
  package let token: UInt64
  private let channel: SocketChannel
  private var sendBuffer: [UInt8] = []
  private var sentByteCount = 0
  private var hasWriteInterest = true

  /// Takes ownership of a connecting channel and registers it with `loop`.
  ///
  /// The loop also reports writability, which signals that the connection attempt finished.
  package init(
    adopting channel: SocketChannel,
    token: UInt64,
    on loop: EventLoop
  ) throws(SystemError) {
    self.token = token
    self.channel = channel
    try loop.register(channel.descriptor, token: token, forWriting: true)
  }

  /// The number of buffered bytes that haven't been sent.
  package var pendingByteCount: Int { sendBuffer.count - sentByteCount }

  /// Returns the error from a finished connection attempt, or `nil` if it succeeded.
  package func connectionError(to address: SocketAddress) -> SystemError? {
    channel.connectionError(to: address)
  }

  /// Reads available bytes into the start of `buffer`.
  package func receive(into buffer: inout [UInt8]) throws(SystemError) -> ReceiveResult {
    try channel.receive(into: &buffer)
  }

  /// Calls `body` to append data to the send buffer.
  package func append(_ body: (inout [UInt8]) -> Void) { body(&sendBuffer) }

  /// Sends as much buffered data as possible and updates the event loop registration.
  package func flush(on loop: EventLoop) throws(SystemError) {
    try channel.flush()
    while pendingByteCount > 0 {
      let count = try channel.send(sendBuffer, from: sentByteCount)
      if count == 0 { break }
      sentByteCount += count
    }
    if pendingByteCount == 0 {
      sendBuffer.removeAll(keepingCapacity: sendBuffer.capacity <= 1 << 18)
      sentByteCount = 0
    } else if sentByteCount > 1 << 20 {
      sendBuffer.removeFirst(sentByteCount)
      sentByteCount = 0
    }
    let isFull = channel.isSendBufferFull
    guard isFull != hasWriteInterest else { return }
    try loop.update(channel.descriptor, token: token, reading: true, writing: isFull)
    hasWriteInterest = isFull
  }
}

import RoostBase

/// Cuts the body of a request into gRPC's messages.
///
///     size  field
///     1     0; 1 would say that the message is compressed
///     4     length, most significant byte first
///     ...   message
package struct MessageBuffer: Sendable {
  /// A body that is not made of messages, or has one that is too long.
  package enum FramingError: Error, Equatable, Sendable {
    case compressed
    case tooLong(byteCount: Int)
  }

  package static let prefixByteCount = 5

  private let messageLimit: Int
  /// The front of a message whose rest has not come.
  private var partial: [UInt8] = []

  package init(messageLimit: Int) { self.messageLimit = messageLimit }

  package var byteCount: Int { partial.count }

  /// Takes more of the body; `body` gets each message that is complete.
  package mutating func receive(
    _ data: borrowing Span<UInt8>,
    _ body: (borrowing Span<UInt8>) -> Void
  ) throws(FramingError) {
    guard !partial.isEmpty else {
      // The usual case: whole messages, which are read where they lie.
      let used = try splitMessages(data, body)
      if used < data.count { partial = data.extracting(droppingFirst: used).copied() }
      return
    }
    partial.append(contentsOf: data)
    guard partial.count >= Self.prefixByteCount, try partial.count >= length(partial.span) else {
      return
    }
    let whole = partial
    partial = []
    let used = try splitMessages(whole.span, body)
    if used < whole.count { partial = Array(whole[used...]) }
  }

  private func splitMessages(
    _ data: borrowing Span<UInt8>,
    _ body: (borrowing Span<UInt8>) -> Void
  ) throws(FramingError) -> Int {
    var place = 0
    while data.count - place >= Self.prefixByteCount {
      let length = try length(data.extracting(droppingFirst: place))
      guard data.count - place >= length else { break }
      body(data.extracting((place + Self.prefixByteCount)..<(place + length)))
      place += length
    }
    return place
  }

  /// The length of the message at the front, with its prefix.
  private func length(_ data: borrowing Span<UInt8>) throws(FramingError) -> Int {
    guard data[0] == 0 else { throw .compressed }
    let byteCount = Int(data.number(at: 1))
    guard byteCount <= messageLimit else { throw .tooLong(byteCount: byteCount) }
    return Self.prefixByteCount + byteCount
  }
}

extension [UInt8] {
  /// Appends a message that `body` appends, behind its prefix.
  package mutating func appendMessage(_ body: (inout [UInt8]) -> Void) {
    let start = count
    append(contentsOf: [0, 0, 0, 0, 0])
    body(&self)
    let length = UInt32(count - start - MessageBuffer.prefixByteCount)
    for place in 0..<4 {
      self[start + 1 + place] = UInt8(truncatingIfNeeded: length >> UInt32(24 - 8 * place))
    }
  }
}

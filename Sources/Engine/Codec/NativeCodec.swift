import RoostBase
import RoostWire

/// The parser for the native protocol, which consists of a handshake followed by frames.
///
/// Frames are validated and dispatched in place, without copying. Native clients handle their own
/// retries and accept replies in any order. See Docs/reference/PROTOCOL.md.
package struct NativeCodec: Sendable {
  package enum ExpectedInput: Sendable {
    /// The `Hello` that starts an inbound connection.
    case hello
    /// The reply to the `Hello` sent on an outbound connection.
    case helloReply
    case frames
  }

  /// The maximum number of frames per call, since the server may not get to all of them this turn.
  private static let maxFramesPerCall = 64

  package private(set) var expectedInput: ExpectedInput
  /// The maximum size of a frame body in bytes.
  package var bodyLimit: Int

  package init(
    expecting expectedInput: ExpectedInput = .hello,
    bodyLimit: Int = Request.byteLimit + 64
  ) {
    self.expectedInput = expectedInput
    self.bodyLimit = bodyLimit
  }

  /// Parses a handshake or complete frames from `input` and returns the number of bytes consumed.
  package mutating func parse(
    _ input: borrowing Span<UInt8>,
    into output: inout CodecOutput
  ) -> Int {
    var remaining = input.extracting(...)
    do throws(WireError) {
      guard case .frames = expectedInput else {
        guard let handshake = try parseHandshake(in: &remaining) else { return 0 }
        output.handshake = handshake
        expectedInput = .frames
        // The frame size limit depends on the peer's role, so let the server process the handshake
        // first.
        return input.count - remaining.count
      }
      while output.requests.count < Self.maxFramesPerCall,
        let header = try FrameHeader.next(in: &remaining, bodyLimit: bodyLimit)
      {
        let start = input.count - remaining.count
        remaining = remaining.extracting(droppingFirst: header.bodyByteCount)
        output.requests.append(
          CodecRequest(
            kind: header.kind,
            correlationID: header.correlationID,
            body: start..<(start + header.bodyByteCount)
          )
        )
      }
    } catch {
      output.failure = error
    }
    return input.count - remaining.count
  }

  /// Parses the expected handshake message, or returns `nil` if it is incomplete.
  private func parseHandshake(
    in input: inout Span<UInt8>
  ) throws(WireError) -> CodecOutput.Handshake? {
    // Reject a bad magic number immediately instead of waiting for the full message.
    for offset in 0..<min(8, input.count)
    where input[offset] != UInt8(truncatingIfNeeded: Hello.magic >> (8 * offset)) {
      throw .invalid("handshake: bad magic number for the Roost protocol")
    }
    if case .helloReply = expectedInput {
      guard input.count >= HelloReply.byteCount else { return nil }
      return .helloReply(try HelloReply(decoding: &input))
    }
    guard input.count >= Hello.byteCount else { return nil }
    return .hello(try Hello(decoding: &input))
  }
}

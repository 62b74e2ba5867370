import RoostBase
import RoostWire

/// Roost's own protocol: a greeting, then frames (Docs/reference/PROTOCOL.md).
///
/// Frames are checked where they were received, and their bodies are handed on from there. Clients of this protocol
/// repeat their requests themselves, and take replies in any order.
package struct NativeCodec: Sendable {
  package enum Expected: Sendable {
    /// The other side opened the connection and says who it is.
    case hello
    /// The answer to this node's own hello.
    case helloReply
    case frames
  }

  package private(set) var expected: Expected
  /// The longest body of a frame.
  package var bodyLimit: Int

  package init(
    expecting expected: Expected = .hello,
    bodyLimit: Int = Request.byteLimit + 64
  ) {
    self.expected = expected
    self.bodyLimit = bodyLimit
  }

  /// Takes greeting and whole frames from the front of `input`, and answers how many bytes that were.
  package mutating func parse(
    _ input: borrowing Span<UInt8>,
    into output: inout CodecOutput
  ) -> Int {
    var rest = input.extracting(...)
    do throws(WireError) {
      guard case .frames = expected else {
        guard let greeting = try greeting(in: &rest) else { return 0 }
        output.greeting = greeting
        expected = .frames
        // Who greets decides what is accepted: the server looks at the greeting before anything else is parsed.
        return input.count - rest.count
      }
      while let header = try FrameHeader.next(in: &rest, bodyLimit: bodyLimit) {
        let start = input.count - rest.count
        rest = rest.extracting(droppingFirst: header.bodyByteCount)
        output.requests.append(
          CodecRequest(
            header.kind,
            correlationID: header.correlationID,
            body: start..<(start + header.bodyByteCount)
          )
        )
      }
    } catch {
      output.failure = error
    }
    return input.count - rest.count
  }

  /// Takes the greeting that is expected; nil while it is not complete.
  private func greeting(
    in input: inout Span<UInt8>
  ) throws(WireError) -> CodecOutput.Greeting? {
    // What does not begin like a greeting is refused at its first byte, not at its 44th.
    for place in 0..<min(8, input.count)
    where input[place] != UInt8(truncatingIfNeeded: Hello.magic >> (8 * place)) {
      throw .invalid("greeting: this is not Roost's protocol")
    }
    if case .helloReply = expected {
      guard input.count >= HelloReply.byteCount else { return nil }
      return .helloReply(try HelloReply(decoding: &input))
    }
    guard input.count >= Hello.byteCount else { return nil }
    return .hello(try Hello(decoding: &input))
  }
}

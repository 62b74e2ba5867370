import RoostBase
import RoostCodec
import RoostWire
import Testing

/// Tests the native protocol codec with fragmented and corrupted input.
@Suite struct NativeCodecTests {
  private static let hello = Hello(role: .client, cluster: ClusterID(7))

  private static let stream: [UInt8] = {
    var bytes: [UInt8] = []
    hello.encode(into: &bytes)
    bytes.appendFrame(.status, correlationID: 1) { _ in }
    bytes.appendFrame(.query, correlationID: 2) { $0 += [0, 1, 2, 3] }
    bytes.appendFrame(.request, correlationID: 3) { $0 += [UInt8](repeating: 9, count: 300) }
    return bytes
  }()

  /// Feeds `chunks` to a new codec and returns the parsed handshake, the requests, and any error.
  private static func parse(
    _ chunks: [ArraySlice<UInt8>]
  ) -> (
    handshake: CodecOutput.Handshake?, requests: [[UInt8]], failure: WireError?
  ) {
    var codec = NativeCodec()
    var buffer: [UInt8] = []
    var handshake: CodecOutput.Handshake?
    var requests: [[UInt8]] = []
    for chunk in chunks {
      buffer += chunk
      while true {
        var output = CodecOutput()
        let consumed = codec.parse(buffer.span, into: &output)
        handshake = handshake ?? output.handshake
        requests += output.requests.map { request in
          [request.kind.rawValue, UInt8(request.correlationID)] + buffer[request.body]
        }
        if let failure = output.failure { return (handshake, requests, failure) }
        buffer.removeFirst(consumed)
        if consumed == 0 || buffer.isEmpty { break }
      }
    }
    return (handshake, requests, nil)
  }

  @Test func parsesStreamSplitAtAnyOffset() {
    let expected = Self.parse([Self.stream[...]])
    #expect(expected.handshake == .hello(Self.hello))
    #expect(expected.requests.map { $0[1] } == [1, 2, 3])
    #expect(expected.requests.map(\.count) == [2, 6, 302])
    for splitOffset in 1..<Self.stream.count {
      let result = Self.parse([Self.stream[..<splitOffset], Self.stream[splitOffset...]])
      #expect(
        result.handshake == expected.handshake && result.requests == expected.requests,
        "split at \(splitOffset)"
      )
    }
    let byteByByte = Self.parse(Self.stream.indices.map { Self.stream[$0...$0] })
    #expect(byteByByte.requests == expected.requests)
  }

  @Test func neverAcceptsFrameWithFlippedBit() {
    let expected = Self.parse([Self.stream[...]])
    for bit in 0..<Self.stream.count * 8 {
      var bytes = Self.stream
      bytes[bit / 8] ^= 1 << UInt8(bit % 8)
      let result = Self.parse([bytes[...]])
      // Only the requests that precede the corruption may be parsed.
      #expect(result.requests.count < 3, "bit \(bit)")
      #expect(
        result.requests == Array(expected.requests.prefix(result.requests.count)),
        "bit \(bit)"
      )
    }
  }

  @Test func rejectsInvalidHandshakeAtFirstByte() {
    #expect(Self.parse([[0x16]]).failure != nil)
    #expect(Self.parse([[0x89]]).failure == nil)
  }

  @Test func keepsRequestsPrecedingMalformedFrame() {
    let bytes = Self.stream + [UInt8](repeating: 0xFF, count: 20)
    let result = Self.parse([bytes[...]])
    #expect(result.requests.count == 3)
    #expect(result.failure != nil)
  }
}

import RoostBase
import RoostCodec
import RoostWire
import Testing

/// Roost's own protocol as a codec: bytes cut anywhere, damaged anywhere.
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

  /// What a codec finds in pieces of a stream: the greeting, and each request with its body.
  private static func read(
    _ pieces: [ArraySlice<UInt8>]
  ) -> (
    greeting: CodecOutput.Greeting?, requests: [[UInt8]], failure: WireError?
  ) {
    var codec = NativeCodec()
    var waiting: [UInt8] = []
    var greeting: CodecOutput.Greeting?
    var requests: [[UInt8]] = []
    for piece in pieces {
      waiting += piece
      while true {
        var output = CodecOutput()
        let used = codec.parse(waiting.span, into: &output)
        greeting = greeting ?? output.greeting
        requests += output.requests.map { request in
          [request.kind.rawValue, UInt8(request.correlationID)] + waiting[request.body]
        }
        if let failure = output.failure { return (greeting, requests, failure) }
        waiting.removeFirst(used)
        if used == 0 || waiting.isEmpty { break }
      }
    }
    return (greeting, requests, nil)
  }

  @Test func aStreamCutAnywhereSaysTheSame() {
    let whole = Self.read([Self.stream[...]])
    #expect(whole.greeting == .hello(Self.hello))
    #expect(whole.requests.map { $0[1] } == [1, 2, 3])
    #expect(whole.requests.map(\.count) == [2, 6, 302])
    for cut in 1..<Self.stream.count {
      let parts = Self.read([Self.stream[..<cut], Self.stream[cut...]])
      #expect(parts.greeting == whole.greeting && parts.requests == whole.requests, "cut at \(cut)")
    }
    let single = Self.read(Self.stream.indices.map { Self.stream[$0...$0] })
    #expect(single.requests == whole.requests)
  }

  @Test func aFlippedBitIsNeverBelieved() {
    let whole = Self.read([Self.stream[...]])
    for bit in 0..<Self.stream.count * 8 {
      var bytes = Self.stream
      bytes[bit / 8] ^= 1 << UInt8(bit % 8)
      let found = Self.read([bytes[...]])
      // What stands before the damage counts; of what stands behind it nothing does.
      #expect(found.requests.count < 3, "bit \(bit)")
      #expect(found.requests == Array(whole.requests.prefix(found.requests.count)), "bit \(bit)")
    }
  }

  @Test func whatIsNoGreetingIsRefusedAtItsFirstByte() {
    #expect(Self.read([[0x16]]).failure != nil)
    #expect(Self.read([[0x89]]).failure == nil)
  }

  @Test func requestsBeforeAMalformedOneAreKept() {
    let bytes = Self.stream + [UInt8](repeating: 0xFF, count: 20)
    let found = Self.read([bytes[...]])
    #expect(found.requests.count == 3)
    #expect(found.failure != nil)
  }
}

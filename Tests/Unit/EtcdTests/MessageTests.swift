import RoostEtcd
import Testing

/// Tests gRPC message framing and protobuf encoding.
@Suite struct MessageTests {
  private static func message(_ byteCount: Int) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.appendMessage { $0 += (0..<byteCount).map { UInt8(truncatingIfNeeded: $0) } }
    return bytes
  }

  @Test func reassemblesMessagesSplitAcrossChunks() throws {
    let bytes = Self.message(3) + Self.message(0) + Self.message(700)
    for size in [1, 2, 5, 6, 13, 600, bytes.count] {
      var buffer = MessageBuffer(maxMessageSize: 1000)
      var counts: [Int] = []
      for start in stride(from: 0, to: bytes.count, by: size) {
        let chunk = Array(bytes[start..<min(start + size, bytes.count)])
        try buffer.receive(chunk.span) { message in
          counts.append(message.count)
          return true
        }
      }
      #expect(counts == [3, 0, 700], "chunk size \(size)")
      #expect(buffer.byteCount == 0)
    }
  }

  @Test func rejectsOversizedAndCompressedMessages() {
    var buffer = MessageBuffer(maxMessageSize: 10)
    #expect(throws: MessageBuffer.FramingError.tooLong(byteCount: 11)) {
      try buffer.receive([0, 0, 0, 0, 11].span) { _ in true }
    }
    #expect(throws: MessageBuffer.FramingError.compressed) {
      try buffer.receive([1, 0, 0, 0, 1, 0].span) { _ in true }
    }
  }

  /// The expected bytes come from the examples in the protobuf encoding guide.
  @Test func fieldEncodingMatchesProtobufSpec() {
    var bytes: [UInt8] = []
    bytes.append(field: 1, 150 as UInt64)
    #expect(bytes == [0x08, 0x96, 0x01])
    bytes = []
    bytes.append(field: 2, "testing")
    #expect(bytes == [0x12, 0x07] + Array("testing".utf8))
    bytes = []
    bytes.append(message: 3) { $0.append(field: 1, 150 as UInt64) }
    #expect(bytes == [0x1A, 0x03, 0x08, 0x96, 0x01])
  }

  @Test(arguments: [0, 1, 127, 128, 16_383, 16_384, 300_000])
  func nestedMessageHasCorrectLengthPrefix(byteCount: Int) throws {
    var bytes: [UInt8] = []
    bytes.append(message: 7) { $0 += [UInt8](repeating: 1, count: byteCount) }
    bytes.append(field: 1, UInt64.max)
    var input = bytes.span
    let field = try #require(try input.readTag())
    #expect(field == (7, .bytes))
    #expect(try input.readFieldBytes(field.wire).count == byteCount)
    let last = try #require(try input.readTag())
    #expect(try input.readUnsigned(last.wire) == .max)
    #expect(try input.readTag() == nil)
  }

  @Test func truncatedMessagesDoNotCrashDecoder() {
    var bytes: [UInt8] = [0x09, 1, 2, 3, 4, 5, 6, 7, 8, 0x15, 1, 2, 3, 4]
    bytes.append(field: 5, "text")
    bytes.append(field: 6, UInt64(1) << 40)
    for count in 0...bytes.count {
      for byte in [UInt8(0), 0x7F, 0x80, 0xFF] {
        let chunk = Array(bytes.prefix(count)) + [byte]
        var input = chunk.span
        while let field = try? input.readTag(), (try? input.skip(field.wire)) != nil {}
        #expect(input.count <= chunk.count)
      }
    }
  }
}

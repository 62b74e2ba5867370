import RoostEtcd
import Testing

/// gRPC's messages, and the protocol buffers in them.
@Suite struct MessageTests {
  private static func message(_ byteCount: Int) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.appendMessage { $0 += (0..<byteCount).map { UInt8(truncatingIfNeeded: $0) } }
    return bytes
  }

  @Test func messagesAreFoundWhereverTheyAreCut() throws {
    let bytes = Self.message(3) + Self.message(0) + Self.message(700)
    for size in [1, 2, 5, 6, 13, 600, bytes.count] {
      var buffer = MessageBuffer(messageLimit: 1000)
      var counts: [Int] = []
      for start in stride(from: 0, to: bytes.count, by: size) {
        let piece = Array(bytes[start..<min(start + size, bytes.count)])
        try buffer.receive(piece.span) { counts.append($0.count) }
      }
      #expect(counts == [3, 0, 700], "pieces of \(size)")
      #expect(buffer.byteCount == 0)
    }
  }

  @Test func aMessageOverItsLimitIsRefusedByItsPrefix() {
    var buffer = MessageBuffer(messageLimit: 10)
    #expect(throws: MessageBuffer.FramingError.tooLong(byteCount: 11)) {
      try buffer.receive([0, 0, 0, 0, 11].span) { _ in }
    }
    #expect(throws: MessageBuffer.FramingError.compressed) {
      try buffer.receive([1, 0, 0, 0, 1, 0].span) { _ in }
    }
  }

  /// The examples of the encoding's own page.
  @Test func fieldsAreWrittenAsTheFormatSays() {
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
  func aMessageWithinAnotherHasItsLength(byteCount: Int) throws {
    var bytes: [UInt8] = []
    bytes.append(message: 7) { $0 += [UInt8](repeating: 1, count: byteCount) }
    bytes.append(field: 1, UInt64.max)
    var input = bytes.span
    let field = try #require(try input.readField())
    #expect(field == (7, .bytes))
    #expect(try input.readFieldBytes(field.wire).count == byteCount)
    let last = try #require(try input.readField())
    #expect(try input.readNumber(last.wire) == .max)
    #expect(try input.readField() == nil)
  }

  @Test func noPieceOfAMessageTraps() {
    var bytes: [UInt8] = [0x09, 1, 2, 3, 4, 5, 6, 7, 8, 0x15, 1, 2, 3, 4]
    bytes.append(field: 5, "text")
    bytes.append(field: 6, UInt64(1) << 40)
    for count in 0...bytes.count {
      for byte in [UInt8(0), 0x7F, 0x80, 0xFF] {
        let piece = Array(bytes.prefix(count)) + [byte]
        var input = piece.span
        while let field = try? input.readField(), (try? input.skip(field.wire)) != nil {}
        #expect(input.count <= piece.count)
      }
    }
  }
}

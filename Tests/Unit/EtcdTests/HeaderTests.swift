import RoostEtcd
import TestSupport
import Testing

/// Tests HPACK header compression against the examples in RFC 7541.
@Suite struct HeaderTests {
  /// Three consecutive requests, both plain (appendix C.3) and Huffman-encoded (appendix C.4).
  private static let requests = [
    (
      "82 86 84 41 0f 77 77 77 2e 65 78 61 6d 70 6c 65 2e 63 6f 6d",
      "82 86 84 41 8c f1 e3 c2 e5 f2 3a 6b a0 ab 90 f4 ff",
      [":method: GET", ":scheme: http", ":path: /", ":authority: www.example.com"]
    ),
    (
      "82 86 84 be 58 08 6e 6f 2d 63 61 63 68 65", "82 86 84 be 58 86 a8 eb 10 64 9c bf",
      [
        ":method: GET", ":scheme: http", ":path: /", ":authority: www.example.com",
        "cache-control: no-cache",
      ]
    ),
    (
      "82 87 85 bf 40 0a 63 75 73 74 6f 6d 2d 6b 65 79 0c 63 75 73 74 6f 6d 2d 76 61 6c 75 65",
      "82 87 85 bf 40 88 25 a8 49 e9 5b a9 7d 7f 89 25 a8 49 e9 5b b8 e8 b4 bf",
      [
        ":method: GET", ":scheme: https", ":path: /index.html",
        ":authority: www.example.com", "custom-key: custom-value",
      ]
    ),
  ]

  /// Responses that overflow a 256-byte table, both plain (appendix C.5) and Huffman-encoded (C.6).
  private static let responses = [
    (
      "48 03 33 30 32 58 07 70 72 69 76 61 74 65 61 1d 4d 6f 6e 2c 20 32 31 20 4f 63 74 20 32 30 31 33"
        + "20 32 30 3a 31 33 3a 32 31 20 47 4d 54 6e 17 68 74 74 70 73 3a 2f 2f 77 77 77 2e 65 78 61 6d 70"
        + "6c 65 2e 63 6f 6d",
      "48 82 64 02 58 85 ae c3 77 1a 4b 61 96 d0 7a be 94 10 54 d4 44 a8 20 05 95 04 0b 81 66 e0 82 a6"
        + "2d 1b ff 6e 91 9d 29 ad 17 18 63 c7 8f 0b 97 c8 e9 ae 82 ae 43 d3",
      "302"
    ),
    ("48 03 33 30 37 c1 c0 bf", "48 83 64 0e ff c1 c0 bf", "307"),
  ]

  private static func bytes(_ hex: String) -> [UInt8] {
    let digits = hex.filter { $0 != " " }.utf8.map { UInt8($0 > 57 ? $0 - 87 : $0 - 48) }
    return stride(from: 0, to: digits.count, by: 2).map { digits[$0] << 4 | digits[$0 + 1] }
  }

  private static func describe(_ fields: [HeaderField]?) -> [String]? {
    fields?.map {
      String(decoding: $0.name, as: UTF8.self) + ": " + String(decoding: $0.value, as: UTF8.self)
    }
  }

  @Test func decodesRFCRequestExamples() throws {
    var plainDecoder = HeaderDecoder(maxListSize: 4096)
    var huffmanDecoder = HeaderDecoder(maxListSize: 4096)
    for (plainHex, huffmanHex, fields) in Self.requests {
      #expect(try Self.describe(plainDecoder.decode(Self.bytes(plainHex).span)) == fields)
      #expect(try Self.describe(huffmanDecoder.decode(Self.bytes(huffmanHex).span)) == fields)
    }
  }

  @Test func evictsOldestEntriesFromFullDynamicTable() throws {
    for usesHuffman in [false, true] {
      var decoder = HeaderDecoder(maxListSize: 4096)
      // Shrink the dynamic table to the 256 bytes that the examples assume.
      var prefix = Self.bytes("3f e1 01")
      for (plainHex, huffmanHex, status) in Self.responses {
        let block = prefix + Self.bytes(usesHuffman ? huffmanHex : plainHex)
        #expect(
          try Self.describe(decoder.decode(block.span)) == [
            ":status: \(status)", "cache-control: private", "date: Mon, 21 Oct 2013 20:13:21 GMT",
            "location: https://www.example.com",
          ]
        )
        prefix = []
      }
      // Inserting the second `:status` entry evicted the first.
      #expect(throws: HeaderDecoder.CompressionError()) { try decoder.decode([0xC2].span) }
    }
  }

  @Test func decodesNextBlockAfterOversizedHeaderList() throws {
    var decoder = HeaderDecoder(maxListSize: 170)
    #expect(try decoder.decode(Self.bytes(Self.requests[0].0).span) == nil)
    #expect(try decoder.decode([0x82, 0xBE].span)?.count == 2)
  }

  @Test func bitFlipsDoNotCrashDecoder() {
    for (plainHex, huffmanHex, fields) in Self.requests {
      for block in [plainHex, huffmanHex] {
        EncodingChecks.flipEveryBit(of: Self.bytes(block)) { flipped, bit in
          var decoder = HeaderDecoder(maxListSize: 4096)
          let count = (try? decoder.decode(flipped.span))??.count ?? 0
          #expect(count <= 4 * fields.count, "bit \(bit)")
        }
      }
    }
  }

  @Test func literalHeadersRoundTrip() throws {
    let longValue = String(repeating: "x", count: 300)
    var block: [UInt8] = []
    block.append(header: "grpc-status", "0".utf8)
    block.append(header: "grpc-message", longValue.utf8)
    var decoder = HeaderDecoder(maxListSize: 4096)
    #expect(
      try Self.describe(decoder.decode(block.span)) == [
        "grpc-status: 0", "grpc-message: \(longValue)",
      ]
    )
  }
}

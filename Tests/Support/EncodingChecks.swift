package import RoostBase
package import Testing

/// Assertions shared by the tests of all wire encodings.
package enum EncodingChecks {
  /// Checks that the value round-trips, and that truncated input and trailing bytes are rejected.
  package static func expectRoundTrip<Value: WireCodable & Equatable>(
    _ value: Value,
    sourceLocation: SourceLocation = #_sourceLocation
  ) {
    let bytes = value.encoded()
    let decoded = try? Value(decodingAll: bytes)
    #expect(decoded == value, sourceLocation: sourceLocation)
    for byteCount in 0..<bytes.count {
      let prefix = try? Value(decodingAll: [UInt8](bytes.prefix(byteCount)))
      #expect(prefix == nil, "\(byteCount) of \(bytes.count) bytes", sourceLocation: sourceLocation)
    }
    let withTrailingByte = try? Value(decodingAll: bytes + [0])
    #expect(
      withTrailingByte == nil,
      "trailing byte must be rejected",
      sourceLocation: sourceLocation
    )
  }

  /// Checks that flipping any single bit causes decoding to fail or to produce a different value.
  package static func expectBitFlipsChangeValue<Value: WireCodable & Equatable>(
    _ value: Value,
    sourceLocation: SourceLocation = #_sourceLocation
  ) {
    flipEveryBit(of: value.encoded()) { flipped, bitIndex in
      let decoded = try? Value(decodingAll: flipped)
      #expect(decoded != value, "bit \(bitIndex)", sourceLocation: sourceLocation)
    }
  }

  /// Checks that a checksummed encoding rejects every single-bit error.
  package static func expectBitFlipsRejected<Value: WireCodable>(
    _ value: Value,
    sourceLocation: SourceLocation = #_sourceLocation
  ) {
    flipEveryBit(of: value.encoded()) { flipped, bitIndex in
      let decoded = try? Value(decodingAll: flipped)
      #expect(decoded == nil, "bit \(bitIndex)", sourceLocation: sourceLocation)
    }
  }

  /// Calls `body` once per bit, passing a copy of `bytes` with that bit flipped and the bit's
  /// index.
  package static func flipEveryBit(of bytes: [UInt8], _ body: ([UInt8], Int) -> Void) {
    for bitIndex in 0..<(bytes.count * 8) {
      var flipped = bytes
      flipped[bitIndex / 8] ^= 1 << (bitIndex % 8)
      body(flipped, bitIndex)
    }
  }
}

import RoostBase
import Testing

@Suite struct PrimitivesTests {
  @Test func crc32cMatchesRFCTestVectors() {
    // RFC 3720, appendix B.4.
    let zeros = [UInt8](repeating: 0, count: 32)
    let ones = [UInt8](repeating: 0xFF, count: 32)
    let ascending = [UInt8](0..<32)
    #expect(CRC32C(of: zeros.span).value == 0x8A91_36AA)
    #expect(CRC32C(of: ones.span).value == 0x62A8_AB43)
    #expect(CRC32C(of: ascending.span).value == 0x46DD_794E)
    #expect(CRC32C(of: Array("123456789".utf8).span).value == 0xE306_9283)
  }

  @Test func softwareChecksumMatchesHardware() {
    var random = SplitMix64(seed: 1)
    for byteCount in 0..<300 {
      let bytes = (0..<byteCount).map { _ in UInt8(truncatingIfNeeded: random.next()) }
      var software = CRC32C()
      software.updateInSoftware(with: bytes.span)
      #expect(software.value == CRC32C(of: bytes.span).value)
    }
  }

  @Test func interleavedChecksumsMatchSequential() {
    var random = SplitMix64(seed: 2)
    for (byteCount, stride) in [(0, 1), (5, 7), (8, 8), (77, 80), (508, 512), (300, 4096)] {
      let bytes = (0..<3 * stride + byteCount).map { _ in
        UInt8(truncatingIfNeeded: random.next())
      }
      let checksums = CRC32C.interleavedChecksums(
        of: bytes.span,
        stride: stride,
        byteCount: byteCount
      )
      for (index, value) in [checksums.0, checksums.1, checksums.2, checksums.3].enumerated() {
        let start = index * stride
        let part = bytes.span.extracting(start..<start + byteCount)
        #expect(value == CRC32C(of: part).value)
      }
    }
  }

  @Test func checksumUpdatesIncrementally() {
    let bytes = [UInt8](0..<200)
    var incremental = CRC32C()
    incremental.update(with: bytes.span.extracting(0..<77))
    incremental.update(with: bytes.span.extracting(77..<200))
    #expect(incremental.value == CRC32C(of: bytes.span).value)
  }

  @Test func combinedChecksumMatchesConcatenatedInput() {
    var random = SplitMix64(seed: 3)
    let bytes = (0..<5000).map { _ in UInt8(truncatingIfNeeded: random.next()) }
    for start in [0, 1, 8, 77, 4999, 5000] {
      for end in [start, start + 1, start + 640, 5000] where end <= 5000 {
        var combined = CRC32C(of: bytes.span.extracting(0..<start))
        combined.append(CRC32C(of: bytes.span.extracting(start..<end)), byteCount: end - start)
        combined.update(with: bytes.span.extracting(end..<5000))
        #expect(combined == CRC32C(of: bytes.span))
      }
    }
  }

  @Test func integersAreLittleEndian() throws {
    var bytes: [UInt8] = []
    bytes.append(littleEndian: UInt32(0x0102_0304))
    #expect(bytes == [4, 3, 2, 1])
    var input = bytes.span
    let value = try input.read(UInt32.self)
    #expect(value == 0x0102_0304)
  }

  @Test func rejectsOversizedLengthBeforeAllocating() {
    let bytes: [UInt8] = [0xFF, 0xFF, 0xFF, 0xFF, 1]
    #expect(throws: WireError.tooLarge(field: "key", byteCount: 0xFFFF_FFFF, limit: 8)) {
      var input = bytes.span
      _ = try input.readPrefixedBytes("key", limit: 8)
    }
  }

  // Invariants: H2.
  @Test func timeArithmeticSaturates() {
    let nearMax = Instant(nanoseconds: .max - 1)
    #expect(nearMax.advanced(by: .seconds(1)) == .distantFuture)
    #expect(Instant(nanoseconds: 5).nanoseconds(since: nearMax) == 0)
    #expect(Duration.seconds(-1).wholeNanoseconds == 0)
    #expect(Duration.seconds(1 << 62).wholeNanoseconds == .max)
  }

  @Test func splitMix64MatchesReferenceOutput() {
    // The first outputs of the reference SplitMix64 implementation for seed 1234567.
    var random = SplitMix64(seed: 1_234_567)
    #expect(random.next() == 6_457_827_717_110_365_317)
    #expect(random.next() == 3_203_168_211_198_807_973)
  }
}

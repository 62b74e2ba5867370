import Testing

@testable import RoostDisk

@Suite struct FillPacingTests {
  /// Regression test: on a slow disk, each log write waited behind a 1 MiB chunk of zeros.
  @Test(arguments: [(1, 64 << 10), (10, 128 << 10), (500, 1 << 20)])
  func chunkSizeAdaptsToDiskSpeed(megabytesPerSecond: Int, expected: Int) {
    var byteCount = 256 << 10
    for _ in 0..<5 {
      let elapsed = UInt64(byteCount * 1000 / megabytesPerSecond)
      byteCount = FillProgress.chunkByteCount(after: byteCount, nanoseconds: elapsed)
    }
    #expect(byteCount == expected)
  }

  @Test func fillStaysJustAheadOfLog() {
    let limits = [0, 4096, 40 << 10, 1 << 20].map(FillProgress.chunkByteLimit)
    #expect(limits == [.max, 64 << 10, 128 << 10, 33 << 16])
  }
}

import Synchronization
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

  /// Regression test: large writes outran the fill, which made the leader's disk look stalled.
  @Test func fillPausesOnlyOnceItIsAheadOfLog() throws {
    let scratch = try ScratchDirectory()
    let files = try DataFiles(inspecting: scratch.path)
    var progress: FillProgress?
    func byteCountUntilPause(afterLogging byteCount: Int) throws -> Int {
      let start = progress?.filledByteCount ?? 0
      files.recentLogByteCount.add(byteCount, ordering: .relaxed)
      repeat {
        progress = try files.fill("file", byteCount: 16 << 20, after: progress)
      } while progress?.isBehind == true
      return try #require(progress).filledByteCount - start
    }
    // The writes from before the fill don't show how fast the log is growing.
    #expect(try byteCountUntilPause(afterLogging: 64 << 20) <= 1 << 20)
    #expect(try byteCountUntilPause(afterLogging: 4096) == 64 << 10)
    #expect(try byteCountUntilPause(afterLogging: 1 << 20) == 4 << 20)
    #expect(try byteCountUntilPause(afterLogging: 0) <= 1 << 20)
  }
}

import RoostPlatform
import RoostLibc
import Testing

/// Tests that short or interrupted writes never skip bytes, duplicate them, or report false
/// success.
@Suite struct WriteProgressTests {
  /// Simulates a write loop in which each system call writes at most `maxBytes` and every third
  /// call is interrupted.
  private static func write(_ bytes: [UInt8], maxBytes: Int) throws(SystemError) -> [UInt8] {
    var written: [UInt8] = []
    var calls = 0
    var progress = WriteProgress(byteCount: bytes.count)
    while !progress.isComplete {
      calls += 1
      if calls % 3 == 0 {
        try progress.record(-Int(calls % 2 == 0 ? EINTR : EAGAIN))
        continue
      }
      let chunk = bytes[progress.bytesWritten...].prefix(maxBytes)
      written += chunk
      try progress.record(chunk.count)
    }
    return written
  }

  // Invariants: D16.
  @Test(arguments: [1, 7, 512, 4096, 100_000])
  func resumesShortAndInterruptedWrites(maxBytes: Int) throws {
    let bytes = (0..<20_000).map { UInt8(truncatingIfNeeded: $0 * 31 >> 2) }
    #expect(try Self.write(bytes, maxBytes: maxBytes) == bytes)
    #expect(try Self.write([], maxBytes: maxBytes) == [])
  }

  @Test func throwsWhenWriteMakesNoProgress() {
    var progress = WriteProgress(byteCount: 10)
    #expect(throws: SystemError("write", errno: EIO)) { try progress.record(0) }
    #expect(throws: SystemError("write", errno: ENOSPC)) { try progress.record(-Int(ENOSPC)) }
    #expect(progress.bytesWritten == 0)
  }

  /// Only the first page is readable, so the kernel performs a short write and the retry fails with
  /// EFAULT.
  // Invariants: D16.
  @Test func reportsErrorAfterPartialWrite() throws {
    let path = "/tmp/roost-short-\(getpid())"
    let directory = try Directory(at: path, creating: true)
    defer {
      try? directory.remove("file")
      _ = unsafe rmdir(path)
    }
    let pageSize = sysconf(Int32(_SC_PAGESIZE))
    // SAFETY: both pages stay mapped until the test returns, and Swift never reads the second.
    let mapped = unsafe mmap(
      nil,
      2 * pageSize,
      PROT_READ | PROT_WRITE,
      MAP_PRIVATE | MAP_ANONYMOUS,
      -1,
      0
    )
    guard let memory = unsafe mapped else {
      Issue.record("mmap failed")
      return
    }
    defer { unsafe munmap(memory, 2 * pageSize) }
    unsafe memory.initializeMemory(as: UInt8.self, repeating: 7, count: pageSize)
    let protection = unsafe mprotect(memory + pageSize, pageSize, PROT_NONE)
    try #require(protection == 0)
    let file = try directory.open("file", for: .creating)
    var failure: SystemError?
    do throws(SystemError) {
      try unsafe file.write(UnsafeRawBufferPointer(start: memory, count: 2 * pageSize), at: 0)
    } catch {
      failure = error
    }
    #expect(failure?.errno == EFAULT)
    let written = try directory.open("file", for: .reading).read(at: 0, byteCount: 2 * pageSize)
    #expect(written == [UInt8](repeating: 7, count: pageSize))
  }
}

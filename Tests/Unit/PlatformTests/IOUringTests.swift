import RoostPlatform
import Foundation
import TestSupport
import Testing

/// Tests io_uring setup and submission failures.
@Suite struct IOUringTests {
  /// Regression test: a failed setup freed the ring twice, which aborted nodes running in
  /// containers.
  // Invariants: H8.
  @Test func setupThrowsWhenIOUringIsBlocked() throws {
    try withoutIOUring {
      for _ in 0..<100 {
        #expect(throws: SystemError.self) { _ = try IOUring(signaling: try Signal()) }
      }
    }
  }

  /// Regression test: a rejected write stayed in the submission queue.
  ///
  /// It was later submitted in place of the next write, although its buffer had been released.
  // Invariants: D30.
  @Test(.requires(.ioUring)) func rejectedWriteIsRemovedFromSubmissionQueue() throws {
    let path = NSTemporaryDirectory() + "/roost-" + UUID().uuidString
    defer { try? FileManager.default.removeItem(atPath: path) }
    let directory = try Directory(at: path, creating: true)
    let file = try directory.open("file", for: .creating)
    nonisolated(unsafe) let ring = try IOUring(signaling: try Signal())
    let bytes = UnsafeMutableRawBufferPointer.allocate(byteCount: 4096, alignment: 4096)
    defer { unsafe bytes.deallocate() }
    unsafe bytes.initializeMemory(as: UInt8.self, repeating: 7)
    // SAFETY: the buffer stays allocated until the last completion is reaped.
    try unsafe ring.write(UnsafeRawBufferPointer(bytes), to: file, at: 0, id: 1)
    #expect(unsafe ring.reap(blocking: true)?.id == 1)
    // The kernel accepts submissions only from the thread that submitted first.
    let address = UInt(bitPattern: bytes.baseAddress)
    try onAnotherThread {
      #expect(throws: SystemError.self) {
        let file = try Directory(at: path).open("file", for: .writing)
        // SAFETY: the buffer stays allocated until this thread finishes.
        let bytes = unsafe UnsafeRawBufferPointer(
          start: UnsafeRawPointer(bitPattern: address),
          count: 4096
        )
        try unsafe ring.write(bytes, to: file, at: 4096, id: 2)
      }
    }
    // SAFETY: the buffer stays allocated until this write's completion is reaped.
    try unsafe ring.write(UnsafeRawBufferPointer(bytes), to: file, at: 8192, id: 3)
    let completion = unsafe ring.reap(blocking: true)
    #expect(completion?.id == 3 && completion?.result == 4096)
    #expect(try file.byteCount() == 12288)
  }
}

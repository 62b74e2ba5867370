import RoostPlatform
import Foundation
import TestSupport
import Testing

/// The kernel's queue where it is refused, and where it does not take what it is given.
@Suite struct IOUringTests {
  /// The failed ring was freed twice: a node in a container ended with SIGABRT.
  // Invariants: H8.
  @Test func aRefusedRingIsAnErrorAndNothingMore() throws {
    try withoutIOUring {
      for _ in 0..<100 {
        #expect(throws: SystemError.self) { _ = try IOUring(signaling: try Signal()) }
      }
    }
  }

  /// What the kernel had not taken stayed in the queue, and went to it with the next write, whose own bytes stayed
  /// instead: by then nobody kept the first ones.
  // Invariants: D30.
  @Test func aWriteThatWasRefusedIsNotSubmittedWithTheNext() throws {
    let path = NSTemporaryDirectory() + "/roost-" + UUID().uuidString
    defer { try? FileManager.default.removeItem(atPath: path) }
    let directory = try Directory(at: path, creating: true)
    let file = try directory.open("file", for: .creating)
    nonisolated(unsafe) let ring: IOUring
    do throws(SystemError) {
      unsafe ring = try IOUring(signaling: try Signal())
    } catch {
      return print("no io_uring here: \(error)")
    }
    let bytes = UnsafeMutableRawBufferPointer.allocate(byteCount: 4096, alignment: 4096)
    defer { unsafe bytes.deallocate() }
    unsafe bytes.initializeMemory(as: UInt8.self, repeating: 7)
    // SAFETY: the bytes live until the last completion was taken.
    try unsafe ring.write(UnsafeRawBufferPointer(bytes), to: file, at: 0, number: 1)
    #expect(unsafe ring.reap(waiting: true)?.number == 1)
    // The kernel takes writes from the thread of the first one alone.
    let address = UInt(bitPattern: bytes.baseAddress)
    try onAnotherThread {
      #expect(throws: SystemError.self) {
        let file = try Directory(at: path).open("file", for: .writing)
        // SAFETY: as above.
        let bytes = unsafe UnsafeRawBufferPointer(
          start: UnsafeRawPointer(bitPattern: address),
          count: 4096
        )
        try unsafe ring.write(bytes, to: file, at: 4096, number: 2)
      }
    }
    // SAFETY: as above.
    try unsafe ring.write(UnsafeRawBufferPointer(bytes), to: file, at: 8192, number: 3)
    let completion = unsafe ring.reap(waiting: true)
    #expect(completion?.number == 3 && completion?.result == 4096)
    #expect(try file.byteCount() == 12288)
  }
}

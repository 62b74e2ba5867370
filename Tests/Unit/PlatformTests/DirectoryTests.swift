import RoostCLI
import RoostPlatform
import Foundation
import Testing

/// The lock of a directory: one process has it, and lets it go with the file.
@Suite struct DirectoryTests {
  private static func withDirectory(_ body: (borrowing Directory) throws -> Void) throws {
    let path = NSTemporaryDirectory() + "/roost-" + UUID().uuidString
    defer { try? FileManager.default.removeItem(atPath: path) }
    try body(try Directory(at: path, creating: true))
  }

  @Test func aLockThatIsHeldIsRefused() throws {
    try Self.withDirectory { directory in
      let held = try directory.lock("lock")
      let error = #expect(throws: SystemError.self) { _ = try directory.lock("lock").number }
      #expect(error?.isLocked == true)
      _ = held.number
    }
  }

  /// A child has copies of all descriptors from its start until it becomes another program, those of locks too.
  @Test func childrenThatStartDoNotKeepALockThatWasLetGo() async throws {
    let children = Task {
      while !Task.isCancelled {
        _ = try await ChildProcess(["true"], inOwnGroup: false).waitForExit()
      }
    }
    try Self.withDirectory { directory in
      for _ in 0..<500 { _ = try directory.lock("lock").number }
    }
    children.cancel()
    _ = try await children.value
  }

  /// A file is freed in steps once nobody has it open, and not before.
  @Test func whoReadsAFileThatIsRemovedCanGoOn() throws {
    try Self.withDirectory { directory in
      let bytes = (0..<3000).flatMap { [UInt8](repeating: UInt8($0 % 251), count: 1000) }
      try directory.open("large", for: .creating).write(bytes, at: 0)
      let reader = try directory.open("large", for: .reading)
      let other = try directory.open("large", for: .reading)
      try directory.remove("large")
      #expect(try directory.names() == [])
      #expect(try reader.read(at: 0, byteCount: bytes.count) == bytes)
      // Another one still has it.
      other.freeInBackground()
      usleep(100_000)
      #expect(try reader.read(at: 0, byteCount: bytes.count) == bytes)
      try directory.open("alone", for: .creating).write(bytes, at: 0)
      try directory.remove("alone")
      #expect(try directory.names() == [])
    }
  }
}

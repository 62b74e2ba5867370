import RoostCLI
import RoostPlatform
import Foundation
import Testing

/// Tests directory locking and file removal.
@Suite struct DirectoryTests {
  private static func withDirectory(_ body: (borrowing Directory) throws -> Void) throws {
    let path = NSTemporaryDirectory() + "/roost-" + UUID().uuidString
    defer { try? FileManager.default.removeItem(atPath: path) }
    try body(try Directory(at: path, creating: true))
  }

  @Test func wholeFileWriteFollowsNoPlantedLink() throws {
    try Self.withDirectory { directory in
      let path = directory.path + "/file"
      let victim = directory.path + "/victim"
      for link in [path, "\(path).\(getpid())"] {
        try FileManager.default.createSymbolicLink(atPath: link, withDestinationPath: victim)
      }
      try WholeFile.write([1], to: path)
      #expect(!WholeFile.exists(victim))
    }
  }

  @Test func lockFailsWhenAlreadyHeld() throws {
    try Self.withDirectory { directory in
      let lockFile = try directory.lock("lock")
      let error = #expect(throws: SystemError.self) { _ = try directory.lock("lock").fd }
      #expect(error?.isLocked == true)
      _ = lockFile.fd
    }
  }

  /// Between fork and exec, a child holds copies of all file descriptors, including those of lock
  /// files.
  @Test func spawnedChildrenDoNotRetainReleasedLock() async throws {
    let spawnTask = Task {
      while !Task.isCancelled {
        _ = try await ChildProcess(["true"], inOwnGroup: false).waitForExit()
      }
    }
    try Self.withDirectory { directory in
      for _ in 0..<500 { _ = try directory.lock("lock").fd }
    }
    spawnTask.cancel()
    _ = try await spawnTask.value
  }

  /// A removed file is freed incrementally, but only after its last reader closes it.
  @Test func removedFileStaysReadableWhileOpen() throws {
    try Self.withDirectory { directory in
      let bytes = (0..<3000).flatMap { [UInt8](repeating: UInt8($0 % 251), count: 1000) }
      try directory.open("large", for: .creating).write(bytes, at: 0)
      let reader = try directory.open("large", for: .reading)
      try directory.remove("large")
      #expect(try directory.names() == [])
      #expect(try reader.read(at: 0, byteCount: bytes.count) == bytes)
      try directory.open("alone", for: .creating).write(bytes, at: 0)
      try directory.remove("alone")
      #expect(try directory.names() == [])
    }
  }
}

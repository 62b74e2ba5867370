import RoostBase
package import RoostJournal
package import RoostPlatform
import Synchronization

/// The files of one data directory, for whichever thread has work on them.
package final class DataFiles: ReadableFiles, Sendable {
  private let directory: Directory
  /// Held for as long as this lives, so that no other process opens the directory.
  private let lock: File?
  private let lockPolicy: DirectoryLockPolicy

  /// Opens a directory that exists, without making anything in it.
  package init(inspecting path: String) throws(DiskError) {
    lockPolicy = DirectoryLockPolicy()
    do throws(SystemError) {
      directory = try Directory(at: path)
      lock = try directory.names().contains("lock") ? directory.lock("lock") : nil
    } catch {
      throw DiskError("open", path, error)
    }
  }

  init(at path: String, lockPolicy: DirectoryLockPolicy) throws(DiskError) {
    self.lockPolicy = lockPolicy
    do throws(SystemError) {
      directory = try Directory(at: path, creating: true)
      lock = try directory.lock("lock", timeout: lockPolicy.limit) { holder in
        lockPolicy.report(
          "waits up to \(lockPolicy.limit) for process \(holder), which has \(path)"
        )
      }
    } catch {
      throw DiskError("open", path, error)
    }
  }

  package var path: String { directory.path }

  package func list() throws(SystemError) -> [String] { try directory.names().sorted() }

  package func open(_ name: String, for access: File.Access) throws(SystemError) -> File {
    try directory.open(name, for: access)
  }

  /// Waits until the kernel has finished what earlier processes wrote to these files through io_uring.
  ///
  /// A ``RingWriter`` has a shared lock on every file that it writes to. The kernel keeps the file open, and so locked, until
  /// its last write is over, also when the process was killed.
  func waitForEarlierWrites(to names: [String]) throws(DiskError) {
    for name in names {
      let file: File
      do throws(SystemError) {
        file = try open(name, for: .reading)
      } catch {
        throw DiskError("read", name, error)
      }
      do throws(SystemError) {
        try file.lock(.exclusive, timeout: lockPolicy.limit) {
          lockPolicy.report(
            "waits up to \(lockPolicy.limit) for writes to \(name) that a process left behind when it ended"
          )
        }
      } catch {
        // A file system that knows no such locks has refused them to a `RingWriter` too, and with them io_uring.
        guard error.isLocked else { continue }
        throw DiskError(operation: "read", file: name, reason: .unsettled, code: error.errno)
      }
    }
  }

  package func identity(of name: String) throws(DiskError) -> FileIdentity {
    do throws(SystemError) {
      let (inode, birth) = try open(name, for: .reading).identity()
      return FileIdentity(inode: inode, birth: birth)
    } catch {
      throw DiskError("read", name, error)
    }
  }

  package func read(
    _ name: String,
    at offset: Int,
    byteCount: Int
  ) throws(DiskError) -> [UInt8] {
    do throws(SystemError) {
      return try open(name, for: .reading).read(at: offset, byteCount: byteCount)
    } catch {
      throw DiskError("read", name, error)
    }
  }

  package func open(_ name: String) throws(DiskError) -> any OpenFile {
    do throws(SystemError) {
      return try DataFile(try open(name, for: .reading))
    } catch {
      throw DiskError("read", name, error)
    }
  }

  func perform(_ operation: DiskOperation) throws(DiskError) {
    do throws(SystemError) {
      switch operation {
      case .fill(let name, let byteCount):
        let fill = try beginFilling(name, byteCount: byteCount)
        while try !fill.resume() {}
      case .write(let name, let offset, let bytes):
        try directory.open(name, for: .creating).write(bytes, at: offset)
      case .sync(let name): try directory.open(name, for: .writing).sync()
      case .rename(let name, let newName): try directory.rename(name, to: newName)
      case .remove(let name): try directory.remove(name)
      case .syncDirectory: try directory.sync()
      case .pause: break
      case .verify(let name, let offset, let byteCount, let checksum):
        guard try self.checksum(of: name, from: offset, byteCount: byteCount) == checksum else {
          throw SystemError("verify \(name)", errno: 0)
        }
      }
    } catch {
      throw DiskError(operation, in: path, error)
    }
  }

  /// Begins to fill a file with zeros, past the page cache where that is possible: nobody reads them again.
  private func beginFilling(_ name: String, byteCount: Int) throws(SystemError) -> FillProgress {
    try directory.open(name, for: .creating).reserve(byteCount: byteCount)
    do throws(SystemError) {
      let fill = FillProgress(try directory.open(name, for: .direct), byteCount: byteCount)
      _ = try fill.resume()
      return fill
    } catch  where error.isNotSupported {
      return FillProgress(try directory.open(name, for: .writing), byteCount: byteCount)
    }
  }

  /// Fills the next piece of a file, or begins to, and rests, so that the log's writes come in between; nil once the file is full.
  func fill(
    _ name: String,
    byteCount: Int,
    after begun: FillProgress?
  ) throws(DiskError) -> FillProgress? {
    do throws(SystemError) {
      defer { Thread.sleep(for: .milliseconds(4)) }
      let fill = if let begun { begun } else { try beginFilling(name, byteCount: byteCount) }
      return try fill.resume() ? nil : fill
    } catch {
      throw DiskError("fill", name, error)
    }
  }

  /// The checksum of what is on the medium; of the whole file, or to its end.
  ///
  /// Past the page cache where that is possible: nothing that was only written there can be taken for the medium, and a long
  /// snapshot does not push everything else out.
  private func checksum(
    of name: String,
    from offset: Int,
    byteCount: Int
  ) throws(SystemError) -> UInt32 {
    guard offset % DiskBuffer.alignment == 0 else {
      return try checksumThroughCache(of: name, from: offset, byteCount: byteCount)
    }
    do throws(SystemError) {
      let file = try directory.open(name, for: .directReading)
      let buffer = DiskBuffer(capacity: 1 << 20)
      buffer.reset(byteCount: buffer.capacity)
      var checksum = CRC32C()
      var done = 0
      while done < byteCount {
        // SAFETY: the buffer outlives the call.
        let count = unsafe try file.read(into: buffer.unsafeMutableBytes, at: offset + done)
        if count == 0 { break }
        buffer.withSpan {
          checksum.update(with: $0.extracting(first: min(count, byteCount - done)))
        }
        done += count
      }
      return checksum.value
    } catch  where error.isNotSupported {
      return try checksumThroughCache(of: name, from: offset, byteCount: byteCount)
    }
  }

  private func checksumThroughCache(
    of name: String,
    from offset: Int,
    byteCount: Int
  ) throws(SystemError) -> UInt32 {
    let file = try directory.open(name, for: .reading)
    file.dropCache()
    var checksum = CRC32C()
    var done = 0
    while done < byteCount {
      let part = try file.read(at: offset + done, byteCount: min(1 << 20, byteCount - done))
      if part.isEmpty { break }
      checksum.update(with: part.span)
      done += part.count
    }
    return checksum.value
  }
}

/// A file that is being filled with zeros, a piece at a time, by one thread.
final class FillProgress: Sendable {
  private let file: File
  private let byteCount: Int
  private let done = Atomic(0)

  fileprivate init(_ file: consuming File, byteCount: Int) {
    self.file = file
    self.byteCount = byteCount
  }

  /// Fills the next piece; answers whether it was the last.
  fileprivate func resume() throws(SystemError) -> Bool {
    let start = done.load(ordering: .relaxed)
    guard start < byteCount else { return true }
    // Nothing is put into the buffer, so it is zero as it came.
    let zeros = DiskBuffer(capacity: 1 << 20)
    zeros.reset(byteCount: min(zeros.capacity, byteCount - start))
    // SAFETY: the buffer outlives the call.
    try unsafe file.write(zeros.unsafeBytes, at: start)
    done.store(start + zeros.byteCount, ordering: .relaxed)
    return start + zeros.byteCount == byteCount
  }
}

/// A file that is kept open.
package final class DataFile: OpenFile {
  private let file: File
  package let byteCount: Int

  package init(_ file: consuming File) throws(SystemError) {
    byteCount = try file.byteCount()
    self.file = file
  }

  deinit { file.freeInBackground() }

  package func read(at offset: Int, byteCount: Int, waits: Bool) -> [UInt8]? {
    file.read(at: offset, byteCount: byteCount, waits: waits)
  }
}

extension DiskError {
  package init(_ operation: String, _ file: String, _ error: SystemError) {
    let reason: Reason =
      error.isOutOfSpace
      ? .noSpace
      : error.isMissing
        ? .missing
        : error.isReadOnly
          ? .readOnly : error.isPermissionDenied ? .forbidden : error.isLocked ? .locked : .failed
    self.init(operation: operation, file: file, reason: reason, code: error.errno)
  }

  init(_ operation: DiskOperation, in path: String, _ error: SystemError) {
    switch operation {
    case .fill(let name, _): self.init("fill", name, error)
    case .write(let name, _, _): self.init("write", name, error)
    case .sync(let name): self.init("sync", name, error)
    case .rename(let name, _): self.init("rename", name, error)
    case .remove(let name): self.init("remove", name, error)
    case .syncDirectory: self.init("sync", path, error)
    case .pause: self.init("pause", path, error)
    case .verify(let name, _, _, _):
      self = DiskError(
        operation: "verify",
        file: name,
        reason: error.errno == 0 ? .mismatch : .failed,
        code: error.errno
      )
    }
  }
}

import RoostBase
package import RoostJournal
package import RoostPlatform
import Synchronization

/// Thread-safe access to the files in a data directory.
package final class DataFiles: ReadableFiles, Sendable {
  private let directory: Directory
  /// The lock file, held for this object's lifetime to keep other processes out of the directory.
  private let lock: File?
  /// A lock on the directory itself, which still holds if the lock file is removed.
  private let directoryLock: File?
  private let lockPolicy: DirectoryLockPolicy
  /// The size of the log writes since the last chunk of a zero-fill.
  let recentLogByteCount = Atomic(0)
  /// The file that the log writer has open.
  let openSegment = Mutex<(name: String, inode: UInt64)?>(nil)

  /// Opens an existing directory without creating any files.
  package init(inspecting path: String) throws(DiskError) {
    lockPolicy = DirectoryLockPolicy()
    do throws(SystemError) {
      directory = try Directory(at: path)
      lock = try directory.names().contains("lock") ? directory.lock("lock") : nil
      directoryLock = nil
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
          "waiting up to \(lockPolicy.limit) for process \(holder) to unlock \(path)"
        )
      }
      directory.disableCopyOnWrite()
      let file = try directory.open(".", for: .reading)
      do throws(SystemError) { try file.lock(.exclusive, timeout: lockPolicy.limit) } catch {
        // Some file systems can't lock a directory.
        if error.isLocked { throw error }
      }
      directoryLock = consume file
    } catch {
      throw DiskError("open", path, error)
    }
  }

  package var path: String { directory.path }

  var space: DiskSpace? {
    directory.space().map { DiskSpace(totalByteCount: $0.total, freeByteCount: $0.free) }
  }

  package func list() throws(DiskError) -> [String] {
    do throws(SystemError) {
      return try directory.names().sorted()
    } catch {
      throw DiskError("list", path, error)
    }
  }

  package func byteCount(of name: String) throws(DiskError) -> Int {
    do throws(SystemError) {
      return try open(name, for: .reading).byteCount()
    } catch {
      throw DiskError("read", name, error)
    }
  }

  package func open(_ name: String, for access: File.Access) throws(SystemError) -> File {
    try directory.open(name, for: access)
  }

  /// Waits for the kernel to finish any io_uring writes to these files from a previous process.
  ///
  /// A ``RingWriter`` holds a shared lock on every file it writes. The kernel keeps the file open,
  /// and therefore locked, until the last write completes, even if the process was killed.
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
            "waiting up to \(lockPolicy.limit) for a previous process's writes to \(name)"
          )
        }
      } catch {
        // If the file system doesn't support locks, `RingWriter` couldn't have used it either, so
        // there are no io_uring writes to wait for.
        guard error.isLocked else { continue }
        throw DiskError(operation: "read", file: name, reason: .writesInFlight, code: error.errno)
      }
    }
  }

  package func identity(of name: String) throws(DiskError) -> FileIdentity {
    do throws(SystemError) {
      return try FileIdentity(of: open(name, for: .reading))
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

  func perform(_ operation: DiskOperation) throws(DiskError) {
    do throws(SystemError) {
      switch operation {
      case .fill(let name, let byteCount):
        let fill = try beginFilling(name, byteCount: byteCount)
        while try !fill.fillNextChunk() {}
      case .allocate(let name, let byteCount):
        try directory.open(name, for: .creating).reserve(byteCount: byteCount)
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

  /// Starts zero-filling a file, using direct I/O if possible to keep the zeros out of the page
  /// cache.
  private func beginFilling(_ name: String, byteCount: Int) throws(SystemError) -> FillProgress {
    try directory.open(name, for: .creating).reserve(byteCount: byteCount)
    do throws(SystemError) {
      let fill = FillProgress(try directory.open(name, for: .direct), byteCount: byteCount)
      _ = try fill.fillNextChunk()
      return fill
    } catch  where error.isNotSupported {
      let file = try directory.open(name, for: .writing)
      return FillProgress(file, byteCount: byteCount, syncsChunks: true)
    }
  }

  /// Zero-fills the next chunk of a file.
  ///
  /// Unless the fill is behind the log, it then sleeps briefly so that log writes aren't starved.
  /// Returns the progress to pass to the next call, or `nil` once the file is filled.
  func fill(
    _ name: String,
    byteCount: Int,
    after progress: FillProgress?
  ) throws(DiskError) -> FillProgress? {
    do throws(SystemError) {
      let fill = if let progress { progress } else { try beginFilling(name, byteCount: byteCount) }
      let logByteCount = recentLogByteCount.exchange(0, ordering: .relaxed)
      // The first count includes everything that was logged since the previous fill.
      if progress != nil { fill.didLog(byteCount: logByteCount) }
      if try fill.fillNextChunk() { return nil }
      if !fill.isBehind { Thread.sleep(for: .milliseconds(4)) }
      return fill
    } catch {
      throw DiskError("fill", name, error)
    }
  }

  /// Returns the checksum of a byte range as stored on disk, stopping early at the end of the file.
  ///
  /// Uses direct I/O if possible, so that cached pages can't mask a bad write and a large snapshot
  /// doesn't evict everything else from the page cache.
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
      var bytesRead = 0
      while bytesRead < byteCount {
        // SAFETY: The buffer outlives the call.
        let count = unsafe try file.read(into: buffer.unsafeMutableBytes, at: offset + bytesRead)
        if count == 0 { break }
        buffer.withSpan {
          checksum.update(with: $0.extracting(first: min(count, byteCount - bytesRead)))
        }
        bytesRead += count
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
    var bytesRead = 0
    while bytesRead < byteCount {
      let chunk = try file.read(
        at: offset + bytesRead,
        byteCount: min(1 << 20, byteCount - bytesRead)
      )
      if chunk.isEmpty { break }
      checksum.update(with: chunk.span)
      bytesRead += chunk.count
    }
    return checksum.value
  }
}

/// The state of an incremental zero-fill, which must be advanced by only one thread.
final class FillProgress: Sendable {
  private static let unit = 64 << 10

  private let file: File
  private let byteCount: Int
  /// Whether each chunk needs an fsync, or else the last one would flush the whole file at once.
  private let syncsChunks: Bool
  private let bytesWritten = Atomic(0)
  private let chunkByteCount = Atomic(256 << 10)
  /// The number of bytes to fill before the next pause.
  private let backlog = Atomic(0)

  fileprivate init(_ file: consuming File, byteCount: Int, syncsChunks: Bool = false) {
    self.file = file
    self.syncsChunks = syncsChunks
    self.byteCount = byteCount
  }

  var filledByteCount: Int { bytesWritten.load(ordering: .relaxed) }
  var isBehind: Bool { backlog.load(ordering: .relaxed) > 0 }

  /// Adds to the backlog, so that the file is ready before the log needs it.
  ///
  /// The file can be twice as large as the active segment, and the factor leaves a margin for that.
  fileprivate func didLog(byteCount: Int) {
    let unitCount = (4 * byteCount + Self.unit - 1) / Self.unit
    backlog.add(unitCount * Self.unit, ordering: .relaxed)
  }

  /// Fills the next chunk and returns whether the file is complete.
  fileprivate func fillNextChunk() throws(SystemError) -> Bool {
    let start = bytesWritten.load(ordering: .relaxed)
    guard start < byteCount else { return true }
    // Filling delays log writes, so it only needs to stay well ahead of them. Without any, the log
    // is either idle or waiting for this file.
    let limit = isBehind ? backlog.load(ordering: .relaxed) : .max
    // New buffers are zero-initialized.
    let zeros = DiskBuffer(capacity: min(chunkByteCount.load(ordering: .relaxed), limit))
    let startTime = SystemClock.monotonicNanoseconds()
    zeros.reset(byteCount: min(zeros.capacity, byteCount - start))
    // SAFETY: The buffer outlives the call.
    try unsafe file.write(zeros.unsafeBytes, at: start)
    if syncsChunks { try file.sync() }
    let elapsed = SystemClock.monotonicNanoseconds() - startTime
    let next = Self.chunkByteCount(after: zeros.capacity, nanoseconds: elapsed)
    chunkByteCount.store(next, ordering: .relaxed)
    if isBehind { backlog.subtract(zeros.byteCount, ordering: .relaxed) }
    bytesWritten.store(start + zeros.byteCount, ordering: .relaxed)
    return start + zeros.byteCount == byteCount
  }

  /// Returns the size of the next chunk, given how long the previous one took.
  ///
  /// A log write may have to wait for one chunk, so chunks should take about 16 ms.
  static func chunkByteCount(after previous: Int, nanoseconds: UInt64) -> Int {
    let ideal = previous * 16_000_000 / max(Int(clamping: nanoseconds), 1)
    return max(unit, min(ideal, 2 * previous, 1 << 20) / unit * unit)
  }
}

extension FileIdentity {
  init(of file: borrowing File) throws(SystemError) {
    let (inode, birth) = try file.identity()
    self.init(inode: inode, birthTime: birth, hasStableInode: file.hasStableInode)
  }
}

extension DiskError {
  package init(_ operation: String, _ file: String, _ error: SystemError) {
    let reason: Reason =
      error.isOutOfSpace
      ? .noSpace
      : error.isMissing
        ? .notFound
        : error.isReadOnly
          ? .readOnly
          : error.isPermissionDenied ? .permissionDenied : error.isLocked ? .locked : .failed
    self.init(operation: operation, file: file, reason: reason, code: error.errno)
  }

  init(_ operation: DiskOperation, in path: String, _ error: SystemError) {
    switch operation {
    case .fill(let name, _): self.init("fill", name, error)
    case .allocate(let name, _): self.init("allocate", name, error)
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
        reason: error.errno == 0 ? .checksumMismatch : .failed,
        code: error.errno
      )
    }
  }
}

import RoostCSystem
import RoostLibc
import Synchronization

/// An open file that supports positional reads and writes.
package struct File: ~Copyable, Sendable {
  /// The mode in which to open a file.
  package enum Access: Sendable {
    case reading
    case writing
    /// Write access, creating the file if it doesn't exist.
    case creating
    /// Write access with direct I/O, which requires block-aligned offsets, lengths, and buffers.
    case direct
    /// Read access with direct I/O, which has the same alignment requirements as `direct`.
    case directReading
  }

  private let descriptor: Descriptor
  package let name: String

  init(adopting descriptor: consuming Descriptor, name: String) {
    self.descriptor = descriptor
    self.name = name
  }

  package var fd: Int32 { descriptor.rawValue }

  /// Reads an entire file, throwing an error if it's larger than `limit` bytes.
  package static func contents(of path: String, limit: Int) throws(SystemError) -> [UInt8] {
    // SAFETY: `open` doesn't retain the string.
    let fd = unsafe open(path, O_RDONLY | O_CLOEXEC)
    guard fd >= 0 else { throw SystemError("open \(path)") }
    let file = File(adopting: Descriptor(adopting: fd), name: path)
    let bytes = try file.read(at: 0, byteCount: limit + 1)
    guard bytes.count <= limit else { throw SystemError("read \(path)", errno: EFBIG) }
    return bytes
  }

  /// An advisory lock mode.
  package enum Lock: Sendable {
    case shared
    case exclusive
  }

  /// The delay between attempts to acquire a contended lock.
  private static let lockRetryInterval = Duration.milliseconds(10)
  private static let lockNoticeDelay = Duration.milliseconds(500)

  /// Acquires an advisory lock that is held until the file is closed.
  ///
  /// The lock belongs to the open file description rather than the process, so it remains held
  /// while the kernel has I/O in flight on the file.
  ///
  /// - Parameters:
  ///   - kind: The lock mode.
  ///   - timeout: The maximum time to wait for conflicting locks to be released.
  ///   - onWait: Called once if the wait exceeds 500 ms.
  /// - Throws: `SystemError` if the timeout expires, the task is canceled, or `flock` fails.
  package func lock(
    _ kind: Lock,
    timeout: Duration = .zero,
    onWait: () -> Void = {}
  ) throws(SystemError) {
    let operation = (kind == .shared ? LOCK_SH : LOCK_EX) | LOCK_NB
    var elapsed = Duration.zero
    while retryOnInterrupt({ flock(fd, operation) }) != 0 {
      let error = SystemError("lock \(name)")
      guard error.isLocked, elapsed < timeout, !Task.isCancelled else { throw error }
      if elapsed == Self.lockNoticeDelay { onWait() }
      usleep(UInt32(Self.lockRetryInterval / .microseconds(1)))
      elapsed += Self.lockRetryInterval
    }
  }

  /// Returns the inode number and birth time, which distinguish the file from any copy of it.
  ///
  /// The birth time is in nanoseconds since the Unix epoch, or 0 if the file system doesn't record
  /// it.
  package func identity() throws(SystemError) -> (inode: UInt64, birth: UInt64) {
    var inode: UInt64 = 0
    var birth: UInt64 = 0
    // SAFETY: the call writes only to `inode` and `birth`.
    guard unsafe roost_file_identity(fd, &inode, &birth) == 0 else {
      throw SystemError("stat \(name)")
    }
    return (inode, birth)
  }

  /// Whether the file system is known to preserve the inode number, even across mounts.
  package var hasStableInode: Bool { roost_has_stable_inode(fd) != 0 }

  /// Returns the modification time in seconds since the Unix epoch.
  package func modificationTime() throws(SystemError) -> Int {
    var status = stat()
    // SAFETY: `fstat` writes only to `status`.
    guard unsafe fstat(fd, &status) == 0 else { throw SystemError("stat \(name)") }
    return status.modificationTime.tv_sec
  }

  /// Returns the size of the file.
  package func byteCount() throws(SystemError) -> Int {
    var status = stat()
    // SAFETY: `fstat` writes only to `status`.
    guard unsafe fstat(fd, &status) == 0 else { throw SystemError("stat \(name)") }
    return Int(status.st_size)
  }

  /// Reads `byteCount` bytes starting at `offset`, or fewer at end of file.
  package func read(at offset: Int, byteCount: Int) throws(SystemError) -> [UInt8] {
    var code: Int32 = 0
    // SAFETY: each `pread` writes only to the unfilled part of the buffer.
    let bytes = unsafe [UInt8](unsafeUninitializedCapacity: byteCount) { buffer, bytesRead in
      while bytesRead < byteCount {
        let remaining = unsafe UnsafeMutableRawBufferPointer(
          rebasing: UnsafeMutableRawBufferPointer(buffer)[bytesRead...]
        )
        let count = retryOnInterrupt {
          unsafe pread(fd, remaining.baseAddress, remaining.count, off_t(offset + bytesRead))
        }
        if count < 0 { code = errno }
        if count <= 0 { break }
        bytesRead += count
      }
    }
    guard code == 0 else { throw SystemError("read \(name)", errno: code) }
    return bytes
  }

  /// Reads into `buffer` from the given file offset and returns the number of bytes read.
  package func read(
    into buffer: UnsafeMutableRawBufferPointer,
    at offset: Int
  ) throws(SystemError) -> Int {
    // SAFETY: `pread` writes at most `buffer.count` bytes.
    let count = retryOnInterrupt {
      unsafe pread(fd, buffer.baseAddress, buffer.count, off_t(offset))
    }
    guard count >= 0 else { throw SystemError("read \(name)") }
    return count
  }

  /// Writes all of `bytes` at `offset`.
  package func write(_ bytes: [UInt8], at offset: Int) throws(SystemError) {
    // SAFETY: the pointer doesn't escape the closure.
    try unsafe bytes.withUnsafeBufferPointer { buffer throws(SystemError) in
      try unsafe write(UnsafeRawBufferPointer(buffer), at: offset)
    }
  }

  /// Writes all of `bytes` at `offset`, retrying short and interrupted writes.
  ///
  /// The buffer must remain valid during the call.
  package func write(_ bytes: UnsafeRawBufferPointer, at offset: Int) throws(SystemError) {
    var progress = WriteProgress(byteCount: bytes.count)
    do throws(SystemError) {
      while !progress.isComplete {
        let remaining = unsafe UnsafeRawBufferPointer(rebasing: bytes[progress.bytesWritten...])
        let fileOffset = off_t(offset + progress.bytesWritten)
        let count = unsafe pwrite(fd, remaining.baseAddress, remaining.count, fileOffset)
        try progress.record(count < 0 ? -Int(errno) : count)
      }
    } catch {
      throw SystemError("write \(name)", errno: error.errno)
    }
  }

  /// Resizes the file and preallocates its disk space if the file system supports it.
  ///
  /// Preallocating detects a full disk up front instead of partway through a write.
  package func reserve(byteCount: Int) throws(SystemError) {
    try resize(to: byteCount)
    let result = retryOnInterrupt { roost_reserve_file(fd, UInt64(byteCount)) }
    guard result == 0 || errno == EOPNOTSUPP || errno == ENOSYS else {
      throw SystemError("reserve \(name)")
    }
  }

  /// Truncates or extends the file to `byteCount` bytes.
  package func resize(to byteCount: Int) throws(SystemError) {
    let result = retryOnInterrupt { ftruncate(fd, off_t(byteCount)) }
    guard result == 0 else { throw SystemError("resize \(name)") }
  }

  /// Flushes the file's data and size to stable storage.
  package func sync() throws(SystemError) {
    // Never retry a failed fsync. The kernel drops the dirty pages, so a retry could report success
    // despite the data loss.
    guard roost_sync_content(fd) == 0 else { throw SystemError("sync \(name)") }
  }

  /// Starts reading the file into the page cache in the background.
  package func prefetch() { roost_prefetch_file(fd) }

  /// Evicts the file from the page cache so that the next read goes to disk.
  package func dropCache() { roost_drop_cache(fd) }
}

extension stat {
  #if canImport(Darwin)
  fileprivate var modificationTime: timespec { st_mtimespec }
  #else
  fileprivate var modificationTime: timespec { st_mtim }
  #endif
}

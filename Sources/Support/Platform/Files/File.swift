import RoostCSystem
import RoostLibc

/// An open file, read and written at positions.
package struct File: ~Copyable, Sendable {
  /// What a file is opened for.
  package enum Access: Sendable {
    case reading
    case writing
    /// For writing; it is made if it does not exist.
    case creating
    /// For writing past the page cache: positions, lengths and addresses are whole blocks.
    case direct
    /// For reading past the page cache, in the same way.
    case directReading
  }

  private let descriptor: Descriptor
  package let name: String

  init(adopting descriptor: consuming Descriptor, name: String) {
    self.descriptor = descriptor
    self.name = name
  }

  package var number: Int32 { descriptor.number }

  /// All of a file that an operator named; an error if it has more than `limit` bytes.
  package static func contents(of path: String, limit: Int) throws(SystemError) -> [UInt8] {
    // SAFETY: the call reads the path, which lives until it returns.
    let number = unsafe open(path, O_RDONLY | O_CLOEXEC)
    guard number >= 0 else { throw SystemError("open \(path)") }
    let file = File(adopting: Descriptor(adopting: number), name: path)
    let bytes = try file.read(at: 0, byteCount: limit + 1)
    guard bytes.count <= limit else { throw SystemError("read \(path)", errno: EFBIG) }
    return bytes
  }

  /// How a file is locked against others that lock it.
  package enum Lock: Sendable {
    /// Together with other shared locks.
    case shared
    case exclusive
  }

  /// How often a lock that somebody else has is tried again, and after how long it is mentioned.
  private static let lockRetryInterval = Duration.milliseconds(10)
  private static let lockNoticeDelay = Duration.milliseconds(500)

  /// Locks the file until it is closed.
  ///
  /// The lock belongs to the open file, not to the process: it stays for as long as the kernel has work on it.
  ///
  /// - Parameters:
  ///   - kind: Whether others may have a lock too.
  ///   - timeout: How long to wait for others that have one.
  ///   - waiting: Called once if that takes longer than half a second.
  /// - Throws: If others still have a lock when the time is over.
  package func lock(
    _ kind: Lock,
    timeout: Duration = .zero,
    waiting: () -> Void = {}
  ) throws(SystemError) {
    let operation = (kind == .shared ? LOCK_SH : LOCK_EX) | LOCK_NB
    var waited = Duration.zero
    while retryingInterrupted({ flock(number, operation) }) != 0 {
      let error = SystemError("lock \(name)")
      guard error.isLocked, waited < timeout else { throw error }
      if waited == Self.lockNoticeDelay { waiting() }
      usleep(UInt32(Self.lockRetryInterval / .microseconds(1)))
      waited += Self.lockRetryInterval
    }
  }

  /// What tells the file from every copy of it: its inode, and when it was made, in nanoseconds since 1970 and 0 where the
  /// file system does not know.
  package func identity() throws(SystemError) -> (inode: UInt64, birth: UInt64) {
    var (inode, birth): (UInt64, UInt64) = (0, 0)
    // SAFETY: the call fills the two integers that it is given.
    guard unsafe roost_file_identity(number, &inode, &birth) == 0 else {
      throw SystemError("stat \(name)")
    }
    return (inode, birth)
  }

  /// When its content was last changed, seconds since 1970.
  package func modificationTime() throws(SystemError) -> Int {
    var status = stat()
    // SAFETY: the call fills the struct that it is given.
    guard unsafe fstat(number, &status) == 0 else { throw SystemError("stat \(name)") }
    return status.changed.tv_sec
  }

  /// The length of the file.
  package func byteCount() throws(SystemError) -> Int {
    var status = stat()
    // SAFETY: the call fills the struct that it is given.
    guard unsafe fstat(number, &status) == 0 else { throw SystemError("stat \(name)") }
    return Int(status.st_size)
  }

  /// Reads `byteCount` bytes from `offset` on, or fewer where the file ends.
  package func read(at offset: Int, byteCount: Int) throws(SystemError) -> [UInt8] {
    var code: Int32 = 0
    // SAFETY: each call writes inside the part of the buffer that is not filled yet.
    let bytes = unsafe [UInt8](unsafeUninitializedCapacity: byteCount) { buffer, filled in
      while filled < byteCount {
        let rest = unsafe UnsafeMutableRawBufferPointer(
          rebasing: UnsafeMutableRawBufferPointer(buffer)[filled...]
        )
        let count = retryingInterrupted {
          unsafe pread(number, rest.baseAddress, rest.count, off_t(offset + filled))
        }
        if count < 0 { code = errno }
        if count <= 0 { break }
        filled += count
      }
    }
    guard code == 0 else { throw SystemError("read \(name)", errno: code) }
    return bytes
  }

  /// Reads `byteCount` bytes from `offset` on, or fewer where the file ends.
  ///
  /// Nil if they can't be read, or not without waiting for the disk and `waits` is false.
  package func read(at offset: Int, byteCount: Int, waits: Bool) -> [UInt8]? {
    guard !waits else { return try? read(at: offset, byteCount: byteCount) }
    var result = 0
    // SAFETY: the call writes inside the buffer.
    let bytes = unsafe [UInt8](unsafeUninitializedCapacity: byteCount) { buffer, filled in
      unsafe result = roost_read_cached(
        number,
        buffer.baseAddress,
        byteCount,
        UInt64(offset)
      )
      filled = max(0, result)
    }
    return result == byteCount ? bytes : nil
  }

  /// Lets another thread give back what the file takes, if it has no name any more and this is its last user: that can take long.
  package func freeInBackground() {
    let file = roost_open_nameless(number)
    guard file >= 0 else { return }
    let free: @Sendable () -> Void = {
      // Meanwhile the caller closes the file.
      usleep(10_000)
      roost_free_file(file)
      close(file)
    }
    do throws(SystemError) {
      try Thread.start(named: "roost-free", free)
    } catch {
      free()
    }
  }

  /// Reads into a buffer from `offset` on, and answers how many bytes there were.
  package func read(
    into buffer: UnsafeMutableRawBufferPointer,
    at offset: Int
  ) throws(SystemError) -> Int {
    // SAFETY: the call fills at most the buffer.
    let count = retryingInterrupted {
      unsafe pread(number, buffer.baseAddress, buffer.count, off_t(offset))
    }
    guard count >= 0 else { throw SystemError("read \(name)") }
    return count
  }

  /// Writes all of `bytes` at `offset`.
  package func write(_ bytes: [UInt8], at offset: Int) throws(SystemError) {
    var code: Int32 = 0
    // SAFETY: the pointer does not leave the closure.
    unsafe bytes.withUnsafeBytes { buffer in
      code = unsafe Self.write(buffer, to: number, at: offset)
    }
    guard code == 0 else { throw SystemError("write \(name)", errno: code) }
  }

  /// Writes all of `bytes` at `offset`; they stay valid during the call.
  package func write(_ bytes: UnsafeRawBufferPointer, at offset: Int) throws(SystemError) {
    let code = unsafe Self.write(bytes, to: number, at: offset)
    guard code == 0 else { throw SystemError("write \(name)", errno: code) }
  }

  /// Goes on after short and interrupted writes; answers 0 or the system's number of the error.
  static func write(_ bytes: UnsafeRawBufferPointer, to descriptor: Int32, at offset: Int) -> Int32
  {
    var progress = WriteProgress(byteCount: bytes.count)
    do throws(SystemError) {
      while !progress.isComplete {
        let rest = unsafe UnsafeRawBufferPointer(rebasing: bytes[progress.done...])
        let place = off_t(offset + progress.done)
        let count = unsafe pwrite(descriptor, rest.baseAddress, rest.count, place)
        try progress.record(count < 0 ? -Int(errno) : count)
      }
      return 0
    } catch {
      return error.errno
    }
  }

  /// Gives the file this length, and reserves the space for it where the file system can do that.
  ///
  /// - Throws: If there is not enough space, at once and not after half of it was written.
  package func reserve(byteCount: Int) throws(SystemError) {
    try resize(to: byteCount)
    let result = retryingInterrupted { roost_reserve_file(number, UInt64(byteCount)) }
    guard result == 0 || errno == EOPNOTSUPP || errno == ENOSYS else {
      throw SystemError("reserve \(name)")
    }
  }

  /// Gives the file this length.
  package func resize(to byteCount: Int) throws(SystemError) {
    let result = retryingInterrupted { ftruncate(number, off_t(byteCount)) }
    guard result == 0 else { throw SystemError("resize \(name)") }
  }

  /// Makes content and length durable.
  package func sync() throws(SystemError) {
    // A failed sync is never tried again: the kernel forgets what it could not write.
    guard roost_sync_content(number) == 0 else { throw SystemError("sync \(name)") }
  }

  /// Lets the kernel read the file into the page cache beside what else is done.
  package func prefetch() { roost_prefetch_file(number) }

  /// Forgets what the page cache holds of the file, so that the next read asks the disk.
  package func dropCache() { roost_drop_cache(number) }
}

extension stat {
  #if canImport(Darwin)
  fileprivate var changed: timespec { st_mtimespec }
  #else
  fileprivate var changed: timespec { st_mtim }
  #endif
}

import RoostCSystem
import RoostLibc

/// An open directory handle that remains valid if the directory is moved.
package struct Directory: ~Copyable, Sendable {
  private let descriptor: Descriptor
  package let path: String

  /// Opens a directory, first creating it with mode 0700 if `creating` is `true`.
  ///
  /// The parent directory must exist.
  package init(at path: String, creating: Bool = false) throws(SystemError) {
    if creating, unsafe mkdir(path, 0o700) != 0, errno != EEXIST {
      throw SystemError("create directory \(path)")
    }
    let fd = unsafe RoostLibc.open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC)
    guard fd >= 0 else { throw SystemError("open directory \(path)") }
    descriptor = Descriptor(adopting: fd)
    self.path = path
  }

  /// Returns the names of the directory's entries in unspecified order.
  package func names() throws(SystemError) -> [String] {
    let copy = fcntl(descriptor.rawValue, F_DUPFD_CLOEXEC, 0)
    guard copy >= 0 else { throw SystemError("list \(path)") }
    guard let stream = unsafe fdopendir(copy) else {
      close(copy)
      throw SystemError("list \(path)")
    }
    defer { unsafe closedir(stream) }
    unsafe rewinddir(stream)
    var names: [String] = []
    while true {
      errno = 0
      guard let entry = unsafe readdir(stream) else { break }
      // SAFETY: `d_name` is null-terminated and is copied before the next `readdir`.
      let name = unsafe withUnsafePointer(to: &entry.pointee.d_name) { field in
        unsafe field.withMemoryRebound(to: CChar.self, capacity: 256) { text in
          unsafe String(cString: text)
        }
      }
      if name != ".", name != ".." { names.append(name) }
    }
    guard errno == 0 else { throw SystemError("list \(path)") }
    return names
  }

  /// Opens a file in the directory.
  package func open(_ name: String, for access: File.Access) throws(SystemError) -> File {
    let flags =
      switch access {
      case .reading: ROOST_FILE_READ
      case .writing: ROOST_FILE_WRITE
      case .creating: ROOST_FILE_WRITE | ROOST_FILE_CREATE
      case .direct: ROOST_FILE_WRITE | ROOST_FILE_DIRECT
      case .directReading: ROOST_FILE_READ | ROOST_FILE_DIRECT
      }
    let fd = retryOnInterrupt {
      unsafe roost_open_file(descriptor.rawValue, name, UInt32(flags))
    }
    guard fd >= 0 else { throw SystemError("open \(name)") }
    return File(adopting: Descriptor(adopting: fd), name: name)
  }

  /// Opens or creates a lock file, locks it exclusively, and writes the current PID to it.
  ///
  /// - Parameters:
  ///   - name: The name of the lock file.
  ///   - timeout: The maximum time to wait for the lock. The default is nonzero because a newly
  ///     forked child holds copies of its parent's descriptors until it calls `exec`.
  ///   - onWait: Called once with the holder's PID if the wait exceeds 500 ms.
  /// - Returns: The lock file. Closing it releases the lock.
  /// - Throws: `SystemError` if the file can't be opened or the timeout expires.
  package func lock(
    _ name: String,
    timeout: Duration = .milliseconds(500),
    onWait: (_ holder: String) -> Void = { _ in }
  ) throws(SystemError) -> File {
    let file = try open(name, for: .creating)
    try file.lock(.exclusive, timeout: timeout) { onWait(holder(of: name)) }
    // The PID is only for diagnostics, so ignore failures such as a full disk.
    try? file.resize(to: 0)
    try? file.write(Array("\(Process.id)".utf8), at: 0)
    return file
  }

  private func holder(of name: String) -> String {
    let bytes = try? open(name, for: .reading).read(at: 0, byteCount: 20)
    return bytes.map { String(decoding: $0, as: UTF8.self) } ?? ""
  }

  /// Asks the file system to overwrite new files in place, so that doing so needs no free space.
  package func disableCopyOnWrite() { roost_disable_copy_on_write(descriptor.rawValue) }

  /// Renames a file, replacing any existing file at the destination.
  ///
  /// - Parameters:
  ///   - name: The current name.
  ///   - newName: The new name. `DIRECTORY/NAME` moves the file into a subdirectory, which is
  ///     created if needed.
  /// - Throws: `SystemError` if the file doesn't exist or a system call fails.
  package func rename(_ name: String, to newName: String) throws(SystemError) {
    guard newName.contains("/") else { return try move(name, to: newName) }
    let subdirectory = Self.split(newName).directory
    if unsafe mkdirat(descriptor.rawValue, subdirectory, 0o700) != 0, errno != EEXIST {
      throw SystemError("create directory \(path)/\(subdirectory)")
    }
    try move(name, to: newName)
    try Directory(at: "\(path)/\(subdirectory)").sync()
  }

  private func move(_ name: String, to newName: String) throws(SystemError) {
    let result = unsafe renameat(descriptor.rawValue, name, descriptor.rawValue, newName)
    guard result == 0 else { throw SystemError("rename \(name)") }
  }

  /// Returns whether `path` is either unused or a regular file that can be replaced.
  package static func isRegularFileOrMissing(at path: String) -> Bool {
    var status = stat()
    // SAFETY: `stat` writes only to `status`.
    guard unsafe stat(path, &status) == 0 else { return true }
    return status.st_mode & S_IFMT == S_IFREG
  }

  /// Splits a path into its parent directory and file name.
  package static func split(_ path: String) -> (directory: String, name: String) {
    guard let slash = path.lastIndex(of: "/") else { return (".", path) }
    let name = String(path[path.index(after: slash)...])
    return (slash == path.startIndex ? "/" : String(path[..<slash]), name)
  }

  /// Removes a file if it exists.
  ///
  /// Readers that already have the file open are unaffected.
  package func remove(_ name: String) throws(SystemError) {
    // SAFETY: `openat` doesn't retain the string.
    let file = unsafe openat(
      descriptor.rawValue,
      name,
      O_WRONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK
    )
    defer {
      if file >= 0 {
        roost_free_file(file)
        close(file)
      }
    }
    guard unsafe unlinkat(descriptor.rawValue, name, 0) == 0 || errno == ENOENT else {
      throw SystemError("remove \(name)")
    }
  }

  /// Returns the size of the file system and the space available to unprivileged users, in bytes.
  ///
  /// Returns `nil` if the file system doesn't report its size.
  package func space() -> (total: Int, free: Int)? {
    var status = statvfs()
    // SAFETY: `fstatvfs` writes only to `status`.
    guard unsafe fstatvfs(descriptor.rawValue, &status) == 0, status.f_blocks > 0 else {
      return nil
    }
    // Some network file systems report a nominal size close to the largest integer.
    let unit = max(Int(clamping: status.f_frsize), 1)
    let limit = (1 << 56) / unit
    return (
      min(Int(clamping: status.f_blocks), limit) * unit,
      min(Int(clamping: status.f_bavail), limit) * unit
    )
  }

  /// Fsyncs the directory so that file creations, renames, and deletions are durable.
  package func sync() throws(SystemError) {
    guard roost_sync(descriptor.rawValue) == 0 else { throw SystemError("sync \(path)") }
  }
}

extension SystemError {
  package var isOutOfSpace: Bool { errno == ENOSPC || errno == EDQUOT || errno == EFBIG }
  package var isMissing: Bool { errno == ENOENT || errno == ENOTDIR }
  package var isReadOnly: Bool { errno == EROFS }
  package var isPermissionDenied: Bool { errno == EACCES || errno == EPERM }
  package var isLocked: Bool { errno == EWOULDBLOCK }
  package var isNotSupported: Bool {
    errno == EINVAL || errno == EOPNOTSUPP || errno == ENOTSUP || errno == ENOSYS
  }

  /// The `errno` value for an I/O error.
  package static var ioErrorCode: Int32 { EIO }
  /// Returns whether a call that failed with `errno` should be retried.
  package static func isTransient(_ errno: Int32) -> Bool { errno == EINTR || errno == EAGAIN }
}

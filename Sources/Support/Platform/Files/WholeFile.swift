import RoostLibc

/// Utilities for reading and writing entire files by path.
package enum WholeFile {
  /// Reads an entire file, or returns `nil` if it's larger than `limit` bytes.
  package static func read(_ path: [UInt8], limit: Int) throws(SystemError) -> [UInt8]? {
    let file = try open(path)
    return try read(file.rawValue, limit: limit, name: String(decoding: path, as: UTF8.self))
  }

  /// Opens a file for reading.
  package static func open(_ path: [UInt8]) throws(SystemError) -> Descriptor {
    let terminated = path.map { CChar(truncatingIfNeeded: $0) } + [0]
    // SAFETY: the path is null-terminated and outlives the call.
    let fd = unsafe RoostLibc.open(terminated, O_RDONLY | O_CLOEXEC)
    guard fd >= 0 else { throw SystemError(String(decoding: path, as: UTF8.self)) }
    return Descriptor(adopting: fd)
  }

  /// Reads until end of file, or returns `nil` if the input is larger than `limit` bytes.
  static func read(_ descriptor: Int32, limit: Int, name: String) throws(SystemError) -> [UInt8]? {
    var bytes: [UInt8] = []
    var buffer = [UInt8](repeating: 0, count: 1 << 16)
    while true {
      // SAFETY: `read` is bounded by the size of the buffer.
      let count = unsafe buffer.withUnsafeMutableBytes { rawBuffer in
        retryOnInterrupt {
          unsafe RoostLibc.read(descriptor, rawBuffer.baseAddress, rawBuffer.count)
        }
      }
      guard count >= 0 else { throw SystemError(name) }
      if count == 0 { return bytes }
      bytes += buffer[..<count]
      if bytes.count > limit { return nil }
    }
  }

  /// Atomically and durably creates or replaces a file, with mode 0600.
  package static func write(_ bytes: [UInt8], to path: String) throws(SystemError) {
    // An exclusive create doesn't follow a link that another user has planted.
    let temporaryPath = path + ".\(String(SystemRandom.next(), radix: 36))"
    // SAFETY: none of these calls modify or retain their string arguments.
    let fd = unsafe RoostLibc.open(temporaryPath, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0o600)
    guard fd >= 0 else { throw SystemError(path) }
    let file = Descriptor(adopting: fd)
    do throws(SystemError) {
      try write(bytes, to: file.rawValue, name: path)
      guard fsync(file.rawValue) == 0, unsafe rename(temporaryPath, path) == 0 else {
        throw SystemError(path)
      }
    } catch {
      _ = unsafe unlink(temporaryPath)
      throw error
    }
    do throws(SystemError) {
      try Directory(at: Directory.split(path).directory).sync()
    } catch  where error.isNotSupported || error.isPermissionDenied {
      // The file is in place, but its directory is write-only or doesn't support fsync.
      return
    }
  }

  /// Writes all bytes to a descriptor.
  static func write(
    _ bytes: [UInt8],
    to descriptor: Int32,
    name: String
  ) throws(SystemError) {
    var offset = 0
    while offset < bytes.count {
      // SAFETY: the range is within the array's bounds.
      let count = unsafe bytes.withUnsafeBytes { buffer in
        let remaining = unsafe UnsafeRawBufferPointer(rebasing: buffer[offset...])
        return retryOnInterrupt {
          unsafe RoostLibc.write(descriptor, remaining.baseAddress, remaining.count)
        }
      }
      guard count > 0 else { throw SystemError(name) }
      offset += count
    }
  }

  /// Returns whether a file or directory exists at `path`.
  package static func exists(_ path: String) -> Bool {
    // SAFETY: `access` doesn't retain the string.
    unsafe access(path, F_OK) == 0
  }

  /// Removes a file, ignoring any error.
  package static func remove(_ path: String) {
    // SAFETY: `unlink` doesn't retain the string.
    _ = unsafe unlink(path)
  }

  /// Creates a directory and any missing parents, with mode 0700.
  package static func makeDirectory(_ path: String) throws(SystemError) {
    var currentPath = ""
    for component in path.split(separator: "/") {
      currentPath += (currentPath.isEmpty && !path.hasPrefix("/") ? "" : "/") + component
      // SAFETY: `mkdir` doesn't retain the string.
      if unsafe mkdir(currentPath, 0o700) != 0, errno != EEXIST { throw SystemError(currentPath) }
    }
  }
}

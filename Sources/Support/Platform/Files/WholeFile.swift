import RoostLibc

/// Files that are read and written as a whole, as people name them on a command line.
package enum WholeFile {
  /// Reads a file to its end, up to a limit; nil above it.
  package static func read(_ path: [UInt8], limit: Int) throws(SystemError) -> [UInt8]? {
    let file = try open(path)
    return try read(file.number, limit: limit, name: String(decoding: path, as: UTF8.self))
  }

  /// Opens a file for reading.
  package static func open(_ path: [UInt8]) throws(SystemError) -> Descriptor {
    // SAFETY: the path is terminated and lives until the call has returned.
    let number = unsafe withPath(path) { unsafe RoostLibc.open($0, O_RDONLY | O_CLOEXEC) }
    guard number >= 0 else { throw SystemError(String(decoding: path, as: UTF8.self)) }
    return Descriptor(adopting: number)
  }

  /// Reads a descriptor to its end, up to a limit; nil above it.
  static func read(_ descriptor: Int32, limit: Int, name: String) throws(SystemError) -> [UInt8]? {
    var bytes: [UInt8] = []
    var buffer = [UInt8](repeating: 0, count: 1 << 16)
    while true {
      // SAFETY: the call fills at most the buffer.
      let count = unsafe buffer.withUnsafeMutableBytes { space in
        retryingInterrupted { unsafe RoostLibc.read(descriptor, space.baseAddress, space.count) }
      }
      guard count >= 0 else { throw SystemError(name) }
      if count == 0 { return bytes }
      bytes += buffer[..<count]
      if bytes.count > limit { return nil }
    }
  }

  /// Writes a file for its owner alone, in one step: whoever reads it finds the old or the new one, whole.
  package static func write(_ bytes: [UInt8], to path: String) throws(SystemError) {
    let draft = path + ".\(Process.id)"
    // SAFETY: strings are passed to calls that copy or only read them.
    let number = unsafe RoostLibc.open(draft, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0o600)
    guard number >= 0 else { throw SystemError(path) }
    let file = Descriptor(adopting: number)
    do throws(SystemError) {
      try write(bytes, to: file.number, name: path)
      guard fsync(file.number) == 0, unsafe rename(draft, path) == 0 else {
        throw SystemError(path)
      }
    } catch {
      _ = unsafe unlink(draft)
      throw error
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
      // SAFETY: the range lies within the array.
      let count = unsafe bytes.withUnsafeBytes { buffer in
        let rest = unsafe UnsafeRawBufferPointer(rebasing: buffer[offset...])
        return retryingInterrupted {
          unsafe RoostLibc.write(descriptor, rest.baseAddress, rest.count)
        }
      }
      guard count > 0 else { throw SystemError(name) }
      offset += count
    }
  }

  /// Whether there is something at a path.
  package static func exists(_ path: String) -> Bool {
    // SAFETY: the call only reads the string.
    unsafe access(path, F_OK) == 0
  }

  /// Removes a file, if it is there.
  package static func remove(_ path: String) {
    // SAFETY: the call only reads the string.
    _ = unsafe unlink(path)
  }

  /// Makes a directory and those above it, for their owner alone.
  package static func makeDirectory(_ path: String) throws(SystemError) {
    var made = ""
    for part in path.split(separator: "/") {
      made += (made.isEmpty && !path.hasPrefix("/") ? "" : "/") + part
      // SAFETY: the call only reads the string.
      if unsafe mkdir(made, 0o700) != 0, errno != EEXIST { throw SystemError(made) }
    }
  }

  private static func withPath(_ path: [UInt8], _ body: (UnsafePointer<CChar>) -> Int32) -> Int32 {
    unsafe (path + [0]).withUnsafeBytes { bytes in
      guard let start = unsafe bytes.assumingMemoryBound(to: CChar.self).baseAddress else {
        return -1
      }
      return unsafe body(start)
    }
  }
}

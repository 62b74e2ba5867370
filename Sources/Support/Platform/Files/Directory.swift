import RoostCSystem
import RoostLibc

/// An open directory: its files by name, wherever it may be moved to.
package struct Directory: ~Copyable, Sendable {
  private let descriptor: Descriptor
  package let path: String

  /// Opens a directory; `creating` makes it, for its owner alone, in a parent that exists.
  package init(at path: String, creating: Bool = false) throws(SystemError) {
    if creating, unsafe mkdir(path, 0o700) != 0, errno != EEXIST {
      throw SystemError("make directory \(path)")
    }
    let number = unsafe RoostLibc.open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC)
    guard number >= 0 else { throw SystemError("open directory \(path)") }
    descriptor = Descriptor(adopting: number)
    self.path = path
  }

  /// The names of all files, in no order.
  package func names() throws(SystemError) -> [String] {
    let copy = fcntl(descriptor.number, F_DUPFD_CLOEXEC, 0)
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
      guard let item = unsafe readdir(stream) else { break }
      // SAFETY: the name in the item is terminated, and is copied before the next call.
      let name = unsafe withUnsafePointer(to: &item.pointee.d_name) { field in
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
    let number = retryingInterrupted {
      unsafe roost_open_file(descriptor.number, name, UInt32(flags))
    }
    guard number >= 0 else { throw SystemError("open \(name)") }
    return File(adopting: Descriptor(adopting: number), name: name)
  }

  /// Makes a file, locks it against other processes for as long as it is open, and writes this process's number
  /// into it.
  ///
  /// - Parameters:
  ///   - name: The file's name.
  ///   - timeout: How long to wait for another process that has the lock. By default half a second: a child that is
  ///     being started has copies of what its parent had open until it becomes another program.
  ///   - waiting: Called once if that takes longer, with the number that the other process has written.
  /// - Returns: The file, which has the lock until it is closed.
  /// - Throws: If another process still has the lock when the time is over.
  package func lock(
    _ name: String,
    timeout: Duration = .milliseconds(500),
    waiting: (_ holder: String) -> Void = { _ in }
  ) throws(SystemError) -> File {
    let file = try open(name, for: .creating)
    try file.lock(.exclusive, timeout: timeout) { waiting(holder(of: name)) }
    // Without room for it the next process learns less about this one, and that is all.
    try? file.resize(to: 0)
    try? file.write(Array("\(Process.id)".utf8), at: 0)
    return file
  }

  private func holder(of name: String) -> String {
    let bytes = try? open(name, for: .reading).read(at: 0, byteCount: 20)
    return bytes.map { String(decoding: $0, as: UTF8.self) } ?? ""
  }

  /// Gives a file another name, replacing what had it.
  ///
  /// - Parameters:
  ///   - name: The file.
  ///   - newName: Its new name; `FOLDER/NAME` moves it into a folder of this directory, which is made if it is missing.
  /// - Throws: If the file does not exist, or the system refuses.
  package func rename(_ name: String, to newName: String) throws(SystemError) {
    guard newName.contains("/") else { return try move(name, to: newName) }
    let folder = Self.split(newName).folder
    if unsafe mkdirat(descriptor.number, folder, 0o700) != 0, errno != EEXIST {
      throw SystemError("make directory \(path)/\(folder)")
    }
    try move(name, to: newName)
    try Directory(at: "\(path)/\(folder)").sync()
  }

  private func move(_ name: String, to newName: String) throws(SystemError) {
    let result = unsafe renameat(descriptor.number, name, descriptor.number, newName)
    guard result == 0 else { throw SystemError("rename \(name)") }
  }

  /// Whether a file can take a path, because there is nothing, or a plain file that it replaces.
  package static func canHoldFile(at path: String) -> Bool {
    var status = stat()
    // SAFETY: the call fills the struct that it is given.
    guard unsafe stat(path, &status) == 0 else { return true }
    return status.st_mode & S_IFMT == S_IFREG
  }

  /// A file's path as the folder that it lies in, and its name there.
  package static func split(_ path: String) -> (folder: String, name: String) {
    guard let slash = path.lastIndex(of: "/") else { return (".", path) }
    let name = String(path[path.index(after: slash)...])
    return (slash == path.startIndex ? "/" : String(path[..<slash]), name)
  }

  /// Removes a file; one that does not exist is no error.
  ///
  /// Who still reads it can go on.
  package func remove(_ name: String) throws(SystemError) {
    // SAFETY: the call reads the name, which lives until it returns.
    let file = unsafe openat(
      descriptor.number,
      name,
      O_WRONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK
    )
    defer {
      if file >= 0 {
        roost_free_file(file)
        close(file)
      }
    }
    guard unsafe unlinkat(descriptor.number, name, 0) == 0 || errno == ENOENT else {
      throw SystemError("remove \(name)")
    }
  }

  /// Makes names durable.
  package func sync() throws(SystemError) {
    guard roost_sync(descriptor.number) == 0 else { throw SystemError("sync \(path)") }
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

  /// The number of a device's failure.
  package static var inputOutput: Int32 { EIO }
  /// Whether a call with this error number should just be made again.
  package static func isTransient(_ errno: Int32) -> Bool { errno == EINTR || errno == EAGAIN }
}

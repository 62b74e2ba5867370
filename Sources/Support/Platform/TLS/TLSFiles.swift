import RoostLibc

/// The files of one side of TLS as they were read, so that a change can be noticed.
package struct TLSFiles: Equatable, Sendable {
  struct File: Equatable, Sendable {
    let path: String
    let bytes: [UInt8]
  }

  /// Where the files are, all of them in PEM.
  package struct Paths: Equatable, Sendable {
    /// Certificates of those who sign the other side's.
    package var authority: String
    /// The same for members alone, if others sign theirs.
    package var memberAuthority: String?
    /// The own certificate, with those between it and the authority behind it, and its key.
    package var identity: (certificate: String, key: String)?

    package init(
      authority: String,
      memberAuthority: String? = nil,
      identity: (certificate: String, key: String)? = nil
    ) {
      self.authority = authority
      self.memberAuthority = memberAuthority
      self.identity = identity
    }

    package static func == (one: Paths, other: Paths) -> Bool {
      one.authority == other.authority && one.memberAuthority == other.memberAuthority
        && one.identity?.certificate == other.identity?.certificate
        && one.identity?.key == other.identity?.key
    }
  }

  /// Above any sensible file, all authorities that a system knows included.
  private static let byteLimit = 4 << 20

  let authority: File
  let memberAuthority: File?
  let certificate: File?
  let key: File?

  package init(_ paths: Paths) throws(TLSError) {
    authority = try Self.read(paths.authority)
    memberAuthority = try paths.memberAuthority.map { (path) throws(TLSError) in
      try Self.read(path)
    }
    certificate = try paths.identity.map { (paths) throws(TLSError) in
      try Self.read(paths.certificate)
    }
    key = try paths.identity.map { (paths) throws(TLSError) in
      try Self.checkKeyPermissions(paths.key)
      return try Self.read(paths.key)
    }
  }

  private static func read(_ path: String) throws(TLSError) -> File {
    do throws(SystemError) {
      guard let bytes = try WholeFile.read(Array(path.utf8), limit: byteLimit) else {
        throw SystemError(path, errno: EFBIG)
      }
      return File(path: path, bytes: bytes)
    } catch {
      throw TLSError("\(error)")
    }
  }

  /// A key that every user of the machine may read is no secret.
  private static func checkKeyPermissions(_ path: String) throws(TLSError) {
    var status = stat()
    // SAFETY: the call reads the path and fills the struct.
    guard unsafe stat(path, &status) == 0, status.st_mode & S_IROTH != 0 else { return }
    throw TLSError("every user may read the key in \(path); say: chmod o-rwx \(path)")
  }
}

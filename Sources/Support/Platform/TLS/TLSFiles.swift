import RoostLibc

/// The contents of the TLS certificate and key files, kept to detect changes.
package struct TLSFiles: Equatable, Sendable {
  struct File: Equatable, Sendable {
    let path: String
    let bytes: [UInt8]
  }

  /// The paths of the PEM files.
  package struct Paths: Sendable {
    /// The CA bundle used to verify peers.
    package var authority: String
    /// The CA bundle used to verify cluster members, if different from `authority`.
    package var memberAuthority: String?
    /// The local certificate chain, leaf first, and its private key.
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
  }

  /// The maximum file size in bytes, which is large enough for a full system CA bundle.
  private static let byteLimit = 4 << 20

  let authority: File
  let memberAuthority: File?
  let certificate: File?
  let key: File?

  package init(_ paths: Paths) throws(TLSError) {
    authority = try Self.read(paths.authority)
    memberAuthority = try paths.memberAuthority.map(Self.read)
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

  /// Throws an error if the private key is world-readable.
  private static func checkKeyPermissions(_ path: String) throws(TLSError) {
    var status = stat()
    // SAFETY: `stat` writes only to `status` and doesn't retain the path.
    guard unsafe stat(path, &status) == 0, status.st_mode & S_IROTH != 0 else { return }
    throw TLSError("private key \(path) is world-readable; run: chmod o-rwx \(path)")
  }
}

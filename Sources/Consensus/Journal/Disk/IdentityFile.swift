import RoostBase
import RoostRaft

/// Metadata that distinguishes a file from its copies.
///
/// The file system assigns both values when it creates a file, so copying can't preserve them.
package struct FileIdentity: Hashable, Sendable {
  /// The inode number.
  package let inode: UInt64
  /// The creation time in nanoseconds since the Unix epoch, or 0 if unavailable.
  package let birthTime: UInt64
  /// Whether the file system preserves inode numbers.
  ///
  /// The identity file doesn't store this flag, so it is always `true` in a decoded value.
  private let hasStableInode: Bool

  package init(inode: UInt64, birthTime: UInt64, hasStableInode: Bool = true) {
    self.inode = inode
    self.birthTime = birthTime
    self.hasStableInode = hasStableInode
  }

  /// Returns whether both identities refer to the same file.
  ///
  /// Inode numbers are reused after a file is deleted, so the birth time takes precedence when
  /// known. Without a birth time or a stable inode number, a copy passes for the original.
  func isSameFile(as other: FileIdentity) -> Bool {
    if birthTime != 0, other.birthTime != 0 { return birthTime == other.birthTime }
    return inode == other.inode || !hasStableInode || !other.hasStableInode
  }
}

/// The `identity` file, which records a data directory's owner and format and detects copies.
///
///     offset  size  field
///     0       8     magic      "ROOSTDIR"
///     8       4     version    of the directory's format: 1
///     12      4     reserved   0
///     16      8     cluster
///     24      8     node
///     32      8     incarnation
///     40      4     reserved   0
///     44      8     inode      of this file
///     52      8     birth      of this file, in nanoseconds since 1970; 0: unknown
///     60      4     checksum   CRC-32C of bytes 0..<60
///
/// The record is stored twice, at offsets 0 and 512, so that it survives a bit flip.
///
/// The first start creates this file last, so a directory without it has never been used.
struct IdentityFile {
  private static let magic: UInt64 = 0x5249_4454_534F_4F52
  private static let byteCount = 64
  private static let offsets = [0, 512]

  let owner: JournalIdentity
  let incarnation: Incarnation
  /// The identity of the file itself, or `nil` if this value wasn't read from a file.
  private(set) var fileIdentity: FileIdentity?
  /// The corruption found in one of the two copies, if any.
  private(set) var corruption: Corruption?

  init(owner: JournalIdentity, incarnation: Incarnation) {
    self.owner = owner
    self.incarnation = incarnation
  }

  /// Decodes the file, which must contain at least one valid copy.
  init(decoding bytes: [UInt8]) throws(JournalError) {
    let copies = Self.offsets.map { Copy(bytes, at: $0) }
    guard let validCopy = copies.compactMap({ $0 }).first, validCopy.version > 0 else {
      throw .corruptIdentity(file: FileName.identity)
    }
    guard validCopy.version <= JournalIdentity.version else {
      throw .newerFormat(version: validCopy.version)
    }
    owner = validCopy.owner
    incarnation = validCopy.incarnation
    fileIdentity = validCopy.fileIdentity
    for (offset, copy) in zip(Self.offsets, copies) where copy?.fileIdentity != fileIdentity {
      corruption = Corruption(
        file: FileName.identity,
        offset: offset,
        reason: "one of the two copies is corrupt and will be rewritten"
      )
    }
  }

  /// Returns the contents to write to the file that has the given identity.
  func bytes(for file: FileIdentity) -> [UInt8] {
    var copy: [UInt8] = []
    copy.append(littleEndian: Self.magic)
    copy.append(littleEndian: JournalIdentity.version)
    copy.append(littleEndian: UInt32(0))
    owner.cluster.encode(into: &copy)
    owner.node.encode(into: &copy)
    incarnation.encode(into: &copy)
    copy.append(littleEndian: UInt32(0))
    copy.append(littleEndian: file.inode)
    copy.append(littleEndian: file.birthTime)
    copy.append(littleEndian: CRC32C(of: copy.span).value)
    return copy + [UInt8](repeating: 0, count: Self.offsets[1] - copy.count) + copy
  }

  private struct Copy {
    let version: UInt32
    let owner: JournalIdentity
    let incarnation: Incarnation
    let fileIdentity: FileIdentity

    /// Decodes the copy at `offset`, or returns `nil` if it is corrupt.
    init?(_ bytes: [UInt8], at offset: Int) {
      guard bytes.count >= offset + byteCount else { return nil }
      var input = bytes.span.extracting(offset..<offset + byteCount)
      let checksummedBytes = input.extracting(first: byteCount - 4)
      do throws(WireError) {
        guard try input.read(UInt64.self) == magic else { return nil }
        version = try input.read(UInt32.self)
        _ = try input.read(UInt32.self)
        owner = JournalIdentity(
          cluster: try ClusterID(decoding: &input),
          node: try NodeID(decoding: &input)
        )
        incarnation = try Incarnation(decoding: &input)
        _ = try input.read(UInt32.self)
        fileIdentity = FileIdentity(inode: try input.read(), birthTime: try input.read())
        guard try input.read(UInt32.self) == CRC32C(of: checksummedBytes).value else { return nil }
      } catch {
        return nil
      }
    }
  }
}

extension Journal {
  /// Reads and decodes the directory's identity file.
  static func readIdentityFile(
    of disk: any Disk,
    in file: String = FileName.identity
  ) throws(JournalError) -> IdentityFile {
    let bytes = try mapDiskError { () throws(DiskError) in
      try disk.read(file, at: 0, byteCount: 4096)
    }
    return try IdentityFile(decoding: bytes)
  }

  /// Returns whether the directory is a copy of the one in which `identityFile` was written.
  static func isCopy(_ disk: any Disk, _ identityFile: IdentityFile) throws(JournalError) -> Bool {
    guard let original = identityFile.fileIdentity else { return false }
    return try mapDiskError { () throws(DiskError) in
      !original.isSameFile(as: try disk.identity(of: FileName.identity))
    }
  }

  /// Atomically replaces the identity file, recording the new file's own inode and birth time.
  static func write(
    _ identityFile: IdentityFile,
    on disk: any Disk,
    as name: String = FileName.identity
  ) throws(DiskError) {
    let temporaryName = FileName.temporary(name)
    try disk.perform(.write(temporaryName, offset: 0, bytes: []))
    let bytes = identityFile.bytes(for: try disk.identity(of: temporaryName))
    try disk.perform([
      .write(temporaryName, offset: 0, bytes: bytes), .sync(temporaryName),
      .rename(temporaryName, to: name), .syncDirectory,
    ])
  }
}

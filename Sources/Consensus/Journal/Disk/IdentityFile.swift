import RoostBase
import RoostRaft

/// What tells a file from every copy of it.
///
/// The file system chooses both numbers when it makes a file; no program can give them to a copy.
package struct FileIdentity: Hashable, Sendable {
  /// The number of the inode.
  package let inode: UInt64
  /// When the file was made, in nanoseconds since 1970; 0 where the file system does not know.
  package let birth: UInt64

  package init(inode: UInt64, birth: UInt64) {
    self.inode = inode
    self.birth = birth
  }

  /// Whether both are the same file.
  ///
  /// The number of an inode is given out again once its file is gone, so the time of birth decides where it is known.
  func isSameFile(as other: FileIdentity) -> Bool {
    birth != 0 && other.birth != 0 ? birth == other.birth : inode == other.inode
  }
}

/// The content of the file `identity`: whose directory it is, in which format, and that it is no copy.
///
///     offset  size  field
///     0       8     magic      "ROOSTDIR"
///     8       4     version    of the directory's format: 1
///     12      4     reserved   0
///     16      8     cluster
///     24      8     node
///     32      8     incarnation
///     40      4     checksum   CRC-32C of bytes 0..<40
///     44      8     inode      of this very file
///     52      8     birth      of this very file, in nanoseconds since 1970; 0: unknown
///     60      4     checksum   CRC-32C of bytes 0..<60
///
/// The same 64 bytes stand twice, at 0 and at 512: one bit can't make a directory nobody's. Older releases write and read the
/// first 44 of them alone; what follows is 0 then.
///
/// It is the last file that a first start makes: a directory without it was never used.
struct IdentityFile {
  private static let magic: UInt64 = 0x5249_4454_534F_4F52
  private static let ownerByteCount = 44
  private static let byteCount = 64
  private static let offsets = [0, 512]

  let owner: JournalIdentity
  let incarnation: Incarnation
  /// The file that this was written into; nil if an older release did.
  var file: FileIdentity?
  /// One of the two copies is not as it was written.
  private(set) var damage: Corruption?

  init(owner: JournalIdentity, incarnation: Incarnation) {
    self.owner = owner
    self.incarnation = incarnation
  }

  /// Reads the bytes of the file; one good copy is enough.
  init(decoding bytes: [UInt8]) throws(JournalError) {
    let copies = Self.offsets.map { Copy(bytes, at: $0) }
    guard let good = copies.compactMap({ $0 }).first, good.version > 0 else {
      throw .unreadable(file: FileName.identity)
    }
    guard good.version <= JournalIdentity.version else { throw .newerFormat(found: good.version) }
    owner = good.owner
    incarnation = good.incarnation
    file = copies.lazy.compactMap { $0?.file }.first
    for (offset, copy) in zip(Self.offsets, copies) where copy == nil || copy?.file != file {
      damage = Corruption(
        file: FileName.identity,
        offset: offset,
        reason: "one of the two copies is damaged; it is written anew"
      )
    }
  }

  /// The bytes of the file.
  var bytes: [UInt8] {
    var copy: [UInt8] = []
    copy.append(littleEndian: Self.magic)
    copy.append(littleEndian: JournalIdentity.version)
    copy.append(littleEndian: UInt32(0))
    owner.cluster.encode(into: &copy)
    owner.node.encode(into: &copy)
    incarnation.encode(into: &copy)
    copy.append(littleEndian: CRC32C(of: copy.span).value)
    if let file {
      copy.append(littleEndian: file.inode)
      copy.append(littleEndian: file.birth)
      copy.append(littleEndian: CRC32C(of: copy.span).value)
    }
    return copy + [UInt8](repeating: 0, count: Self.offsets[1] - copy.count) + copy
  }

  private struct Copy {
    let version: UInt32
    let owner: JournalIdentity
    let incarnation: Incarnation
    let file: FileIdentity?

    /// Reads one copy; nil if it is damaged.
    init?(_ bytes: [UInt8], at offset: Int) {
      guard bytes.count >= offset + ownerByteCount else { return nil }
      var input = bytes.span.extracting(offset..<offset + ownerByteCount)
      let covered = input.extracting(first: ownerByteCount - 4)
      do throws(WireError) {
        guard try input.read(UInt64.self) == magic else { return nil }
        version = try input.read(UInt32.self)
        _ = try input.read(UInt32.self)
        owner = JournalIdentity(
          cluster: try ClusterID(decoding: &input),
          node: try NodeID(decoding: &input)
        )
        incarnation = try Incarnation(decoding: &input)
        guard try input.read(UInt32.self) == CRC32C(of: covered).value else { return nil }
        file = try Self.file(in: bytes, at: offset)
      } catch {
        return nil
      }
    }

    /// The file that the copy names; nil if it names none, or if that is damaged.
    private static func file(
      in bytes: [UInt8],
      at offset: Int
    ) throws(WireError) -> FileIdentity? {
      guard bytes.count >= offset + byteCount else { return nil }
      let copy = bytes.span.extracting(offset..<offset + byteCount)
      var input = copy.extracting(droppingFirst: ownerByteCount)
      let file = FileIdentity(inode: try input.read(), birth: try input.read())
      let checksum = CRC32C(of: copy.extracting(first: byteCount - 4)).value
      return try input.read(UInt32.self) == checksum ? file : nil
    }
  }
}

extension Journal {
  /// What the directory says of itself.
  static func label(
    of disk: any Disk,
    in file: String = FileName.identity
  ) throws(JournalError) -> IdentityFile {
    let bytes = try attempt { () throws(DiskError) in
      try disk.read(file, at: 0, byteCount: 4096)
    }
    return try IdentityFile(decoding: bytes)
  }

  /// Whether somebody has copied the directory, with this label in it.
  static func isCopy(_ disk: any Disk, _ label: IdentityFile) throws(JournalError) -> Bool {
    guard let original = label.file else { return false }
    return try attempt { () throws(DiskError) in
      !original.isSameFile(as: try disk.identity(of: FileName.identity))
    }
  }

  /// Writes the label into a new file, which it names, and puts that in the place of the one before.
  static func write(
    _ label: IdentityFile,
    on disk: any Disk,
    as name: String = FileName.identity
  ) throws(DiskError) {
    let new = FileName.new(name)
    try disk.perform(.write(new, offset: 0, bytes: []))
    var label = label
    label.file = try disk.identity(of: new)
    try disk.perform([
      .write(new, offset: 0, bytes: label.bytes), .sync(new),
      .rename(new, to: name), .syncDirectory,
    ])
  }
}

import RoostBase
import RoostJournal
import RoostRaft

/// The file that `etcdctl snapshot save` writes, which is a bbolt database and its SHA-256 hash.
///
/// Integers in keys are big-endian, and most values are protobuf messages.
///
///     bucket  key                             value
///     key     revision (8), '_', index (8),   key (1), create revision (2), modification
///             and 't' for a deletion          revision (3), version (4), value (5), lease (6)
///     lease   ID (8)                          ID (1), TTL in seconds (2)
///     meta    finishedCompactRev and          a key of the `key` bucket
///             scheduledCompactRev
///     auth    authEnabled                     1 if it is
///     authUsers  name                         name (1), password hash (2), role names (3)
///     authRoles  name                         name (1), permissions (2); see ``EtcdPermission``
///     roost   origin                          an ``Origin``
///             state, index (8)                part of a snapshot stream that has no keys
///
/// etcd ignores the `roost` bucket but keeps it. Only etcd writes a `members` bucket, so that shows
/// whether the `roost` bucket is current.
package enum EtcdSnapshotFormat {
  /// The cluster that wrote a `roost` bucket, as four little-endian 8-byte fields.
  struct Origin: Sendable {
    static let key = Array("origin".utf8)

    let cluster: ClusterID
    let position: LogPosition
    let epoch: UInt64
  }

  /// The size of a key in the `key` bucket, without the deletion marker.
  static let revisionKeyByteCount = 17
  static let deletionMarker = UInt8(ascii: "t")
  static let compactionKeys = ["finishedCompactRev", "scheduledCompactRev"].map { Array($0.utf8) }
  static let authEnabledKey = Array("authEnabled".utf8)
  /// The role that has every permission.
  static let rootRole = Array("root".utf8)

  /// Returns whether the first 20 bytes of a file are those of a bbolt database.
  package static func matches(_ start: [UInt8]) -> Bool {
    start.count >= 20
      && BoltFormat.integer(in: start, at: 16, byteCount: 4) == UInt64(BoltFormat.magic)
  }

  static func bigEndian(_ value: UInt64) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.append(littleEndian: value.byteSwapped)
    return bytes
  }

  /// Returns the key for a change, given its revision and its index in that revision.
  static func revisionKey(_ revision: UInt64, index: UInt64) -> [UInt8] {
    bigEndian(revision) + [UInt8(ascii: "_")] + bigEndian(index)
  }
}

extension EtcdSnapshotFormat.Origin {
  init?(decoding bytes: [UInt8]) {
    guard bytes.count == 32 else { return nil }
    let fields = (0..<4).map { BoltFormat.integer(in: bytes, at: 8 * $0) }
    guard fields[1...2].allSatisfy({ (1..<(1 << 62)).contains($0) }) else { return nil }
    cluster = ClusterID(fields[0])
    position = LogPosition(term: Term(fields[1]), index: LogIndex(fields[2]))
    epoch = fields[3]
  }

  var encoded: [UInt8] {
    var bytes: [UInt8] = []
    let fields = [cluster.rawValue, position.term.rawValue, position.index.rawValue, epoch]
    bytes.append(littleEndian: fields)
    return bytes
  }
}

/// An error that prevents an etcd snapshot from being restored.
package enum EtcdSnapshotError: Error, Equatable, Sendable {
  /// The file is damaged or incomplete.
  case corrupt(String)
  /// The file holds data that Roost can't store.
  case unsupported(String)
  /// A system call failed, so the file may be intact.
  case readFailed(String)
}

/// A protobuf message in an etcd snapshot, which has only varints and byte strings in low fields.
///
/// The etcd frontend has a general implementation, but a node can restore without linking that.
package struct EtcdRecord {
  private static let fieldCount = 8

  package private(set) var bytes: [UInt8] = []
  /// The decoded varints by field number.
  private(set) var integers = InlineArray<8, UInt64>(repeating: 0)
  /// The locations in ``bytes`` of the decoded byte strings by field number.
  private(set) var ranges = InlineArray<8, Range<Int>>(repeating: 0..<0)

  package init() {}

  /// Decodes a message, or returns `nil` if it is malformed.
  ///
  /// `visit` receives every byte string, including all elements of a repeated field.
  init?(decoding bytes: [UInt8], _ visit: (_ field: Int, Range<Int>) -> Void = { _, _ in }) {
    self.bytes = bytes
    var input = bytes.span
    while !input.isEmpty {
      guard let tag = try? input.readVarint(), let number = try? input.readVarint() else {
        return nil
      }
      let field = Int(tag >> 3)
      if tag & 7 == 0 {
        if field < Self.fieldCount { integers[field] = number }
      } else {
        guard tag & 7 == 2, number <= UInt64(input.count) else { return nil }
        let offset = bytes.count - input.count
        if field < Self.fieldCount { ranges[field] = offset..<(offset + Int(number)) }
        visit(field, offset..<(offset + Int(number)))
        input = input.extracting(droppingFirst: Int(number))
      }
    }
  }

  /// Appends a varint field unless it is 0.
  package mutating func append(_ field: UInt8, _ value: UInt64) {
    guard value != 0 else { return }
    bytes.append(field << 3)
    bytes.append(varint: value)
  }

  /// Appends a byte string, whose length also counts `omittedByteCount` bytes that aren't written.
  package mutating func append(_ field: UInt8, _ value: [UInt8], omittedByteCount: Int = 0) {
    bytes.append(field << 3 | 2)
    bytes.append(varint: UInt64(value.count + omittedByteCount))
    bytes += value
  }
}

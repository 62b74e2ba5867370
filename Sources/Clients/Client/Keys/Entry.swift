import RoostBase
public import RoostValues
import RoostWire

/// A key with its value, as it was read.
///
/// An entry is the proof of what its reader has seen: ``Keyspace/replace(_:under:)`` and
/// `remove` take it back and do nothing if somebody was faster.
public struct Entry<Value: Storable>: Sendable {
  /// The key, as it is called where it was read.
  public let key: Key
  /// The value; change it here, and give the entry to ``Keyspace/replace(_:under:)``.
  public var value: Value
  /// The store's revision that created the key.
  public let created: UInt64
  /// The store's revision that last changed it.
  public let modified: UInt64
  /// How often it has been written since its creation; 1 for a new key.
  public let version: UInt64
  /// The lease or session that it lives as long as.
  public let lease: UInt64?
  /// The whole key.
  let path: Key
}

extension Entry: Equatable where Value: Equatable {}
extension Entry: Hashable where Value: Hashable {}

extension Entry<[UInt8]> {
  init(_ entry: KeyValue) {
    path = Key(bytes: entry.key)
    key = path
    value = entry.value
    created = entry.created.rawValue
    modified = entry.modified.rawValue
    version = entry.version
    lease = entry.lease == 0 ? nil : entry.lease
  }
}

extension Entry where Value == [UInt8] {
  /// The same entry with its value read as another type.
  ///
  /// - Throws: ``ClientError`` with the code `unreadable`.
  public func decoded<Other: Storable>(as type: Other.Type) throws -> Entry<Other> {
    try decoded(as: type, below: nil)
  }

  /// The same as it is called below a prefix.
  func decoded<Other: Storable>(
    as type: Other.Type,
    below prefix: Key?
  ) throws -> Entry<Other> {
    do {
      return Entry<Other>(
        key: prefix.flatMap { path.dropping($0) } ?? key,
        value: try Other(decoding: value),
        created: created,
        modified: modified,
        version: version,
        lease: lease,
        path: path
      )
    } catch {
      throw ClientError(.unreadable, "the value of '\(path)' can't be read as \(type): \(error)")
    }
  }
}

/// What one node has of a key: it may be old, and says how old.
public struct LocalRead<Value: Storable>: Sendable {
  /// The key with its value, or nil if there is none.
  public let entry: Entry<Value>?
  /// The revision of the node's store.
  public let revision: UInt64
  /// How long ago the node had all that was committed; nil: not since its start.
  public let age: Duration?
}

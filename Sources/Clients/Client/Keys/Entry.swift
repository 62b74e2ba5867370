import RoostBase
public import RoostValues
import RoostWire

/// A key, its value, and its metadata at the time it was read.
///
/// Pass an entry to ``Keyspace/replace(_:under:)`` or `remove(_:under:)` to perform a
/// compare-and-swap. These methods have no effect if the key has changed since it was read.
public struct Entry<Value: Storable>: Sendable {
  /// The key, relative to the keyspace it was read from.
  public let key: Key
  /// The value, which you can modify and write back with ``Keyspace/replace(_:under:)``.
  public var value: Value
  /// The revision at which the key was created.
  public let created: StoreRevision
  /// The revision at which the key was last modified.
  public let modified: StoreRevision
  /// The number of times the key has been written, starting at 1 when it is created.
  public let version: UInt64
  /// The ID of the lease or session that the key is attached to, if any.
  public let lease: LeaseID?
  /// The full key, including any namespace prefix.
  let path: Key
}

extension Entry {
  /// Creates an entry that has been written once, such as for a test double to return.
  ///
  /// - Parameters:
  ///   - key: The key.
  ///   - value: The value.
  ///   - revision: The revision of the write.
  public init(key: Key, value: Value, revision: StoreRevision = 1) {
    self.key = key
    path = key
    self.value = value
    created = revision
    modified = revision
    version = 1
    lease = nil
  }
}

extension Entry: Equatable where Value: Equatable {}
extension Entry: Hashable where Value: Hashable {}

extension Entry<[UInt8]> {
  init(_ entry: KeyValue, below prefix: Key? = nil) {
    path = Key(bytes: entry.key)
    key = prefix.flatMap(path.dropping) ?? path
    value = entry.value
    created = StoreRevision(entry.created.rawValue)
    modified = StoreRevision(entry.modified.rawValue)
    version = entry.version
    lease = entry.lease == 0 ? nil : LeaseID(entry.lease)
  }
}

extension Entry where Value == [UInt8] {
  /// Decodes the entry's value as another type.
  ///
  /// - Parameter type: The type to decode the value as.
  /// - Returns: A copy of the entry with the decoded value.
  /// - Throws: ``RoostError`` with the code `unreadable` if decoding fails.
  public func decoded<Other: Storable>(as type: Other.Type) throws -> Entry<Other> {
    try decoded(as: type, below: nil)
  }

  /// Decodes the value and makes the key relative to `prefix`.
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
      throw RoostError(.unreadable, "cannot decode the value of '\(path)' as \(type): \(error)")
    }
  }
}

public import RoostValues
import RoostWire

/// A selection of keys to operate on.
@nonexhaustive
public enum Keys: Sendable, Hashable {
  /// A single key.
  case key(Key)
  /// All keys with the given prefix.
  case prefix(Key)
  /// A half-open range of keys, with no upper bound if `to` is `nil`.
  case range(from: Key, to: Key?)
  /// All keys in the keyspace.
  case all

  /// Returns the selection with `prefix` prepended to its keys.
  func within(_ prefix: Key) -> Keys {
    guard !prefix.bytes.isEmpty else { return self }
    func path(_ key: Key) -> Key { Key(bytes: prefix.bytes + key.bytes) }
    switch self {
    case .key(let key): return .key(path(key))
    case .prefix(let key): return .prefix(path(key))
    case .all: return .prefix(prefix)
    case .range(let start, let end):
      let prefixEnd = KeyRange(prefix: prefix.bytes).end.map { Key(bytes: $0) }
      return .range(from: path(start), to: end.map(path) ?? prefixEnd)
    }
  }

  func contains(_ key: Key) -> Bool { range.contains(key.bytes) }

  var range: KeyRange {
    switch self {
    case .key(let key): KeyRange(from: key.bytes, to: key.bytes + [0])
    case .prefix(let prefix): KeyRange(prefix: prefix.bytes)
    case .range(let start, let end): KeyRange(from: start.bytes, to: end?.bytes)
    case .all: .all
    }
  }
}

/// The consistency level of a read.
@nonexhaustive
public enum ReadConsistency: Sendable, Hashable {
  /// Reads the latest committed state, confirmed by a quorum.
  case linearizable
  /// Reads one node's local state, which may be stale but is available without a leader.
  ///
  /// Reads are monotonic: the result is never older than a revision this client has already seen.
  case local
  /// Reads the local state of a node that was up to date within the given duration.
  case recent(within: Duration)
  /// Tries a linearizable read, and falls back to ``recent(within:)`` if there is no leader.
  ///
  /// The fallback starts after `timeout`, or after half of the client's timeout if that is less.
  case preferLinearizable(timeout: Duration = .seconds(1), orWithin: Duration)
}

/// A policy that determines when a key is deleted automatically.
@nonexhaustive
public enum Expiration: Sendable, Hashable {
  /// The key never expires.
  case unbounded
  /// The key keeps its existing expiration.
  case kept
  /// The key expires after the given duration, independently of this client.
  case time(Duration)
  /// The key is deleted when this client's session is closed or expires.
  case client
  /// The key is deleted when this client releases the grant.
  ///
  /// The write is also fenced, so it fails if the grant is no longer held.
  ///
  /// The client deletes the key as it releases the lock. If the client crashes, the key and the
  /// lock both expire with its session.
  case grant(Grant)
  /// The key is deleted when the lease with the given ID expires or is revoked.
  ///
  /// Use ``Leases/grant(for:)`` to create a lease.
  case lease(LeaseID)
}

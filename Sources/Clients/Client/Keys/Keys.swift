public import RoostValues
import RoostWire

/// Which keys are meant.
public enum Keys: Sendable, Hashable {
  /// One key.
  case key(Key)
  /// All keys that begin so.
  case prefix(Key)
  /// From a key, which is in, to another, which is out; nil: to the end.
  case range(from: Key, to: Key?)
  /// Every key.
  case all

  /// The same keys below a prefix.
  func within(_ prefix: Key) -> Keys {
    guard !prefix.bytes.isEmpty else { return self }
    func path(_ key: Key) -> Key { Key(bytes: prefix.bytes + key.bytes) }
    switch self {
    case .key(let key): return .key(path(key))
    case .prefix(let key): return .prefix(path(key))
    case .all: return .prefix(prefix)
    case .range(let start, let end):
      let rest = KeyRange(prefix: prefix.bytes).end.map { Key(bytes: $0) }
      return .range(from: path(start), to: end.map(path) ?? rest)
    }
  }

  /// Whether a key is meant.
  func contains(_ key: Key) -> Bool {
    let range = range
    guard !key.bytes.lexicographicallyPrecedes(range.start) else { return false }
    return range.end.map { key.bytes.lexicographicallyPrecedes($0) } ?? true
  }

  var range: KeyRange {
    switch self {
    case .key(let key): KeyRange(from: key.bytes, to: key.bytes + [0])
    case .prefix(let prefix): KeyRange(prefix: prefix.bytes)
    case .range(let start, let end): KeyRange(from: start.bytes, to: end?.bytes)
    case .all: .everything
    }
  }
}

/// How new the answer to a read must be.
public enum ReadConsistency: Sendable, Hashable {
  /// The newest committed state, confirmed by a majority.
  case linearizable
  /// Whatever the asked node has; it may be old, and it is answered without a leader. It is never older than what this
  /// client has seen before.
  case local
  /// The same of a node that had all that was committed so long ago at most.
  case recent(within: Duration)
}

/// How long a written key lives.
public enum Expiration: Sendable, Hashable {
  /// Until it is removed.
  case unbounded
  /// As long as what it replaces.
  case kept
  /// So long, whatever happens to this client.
  case time(Duration)
  /// As long as this client's session: until it is closed, or the cluster has not heard of it for its session's lifetime.
  case client
  /// As long as this client holds that lock. The write is guarded by the grant.
  ///
  /// The key is removed before another can have the lock, unless this client dies: then both end with its session.
  case grant(Grant)
  /// Until the lease of that number ends; see ``Admin/grantLease(_:)``.
  case lease(UInt64)
}

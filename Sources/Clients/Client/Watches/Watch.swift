import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire

/// One key's change, as a watch tells it.
public struct Change<Value: Storable>: Sendable {
  /// The key.
  public let key: Key
  /// What the key is now; nil: it was removed.
  public let entry: Entry<Value>?
  /// The store's revision that did it.
  public let revision: UInt64
  /// What was there before, if that was asked for.
  public let previous: Entry<Value>?

  /// The new value; nil if the key was removed.
  public var value: Value? { entry?.value }

  init(_ change: WatchEvent.Change, below prefix: Key) throws {
    let path = Key(bytes: change.entry.key)
    key = path.dropping(prefix) ?? path
    let found = change.isRemoval ? nil : Entry(change.entry)
    entry = try found?.decoded(as: Value.self, below: prefix)
    revision = change.entry.modified.rawValue
    previous = try change.previous.map { try Entry($0).decoded(as: Value.self, below: prefix) }
  }
}

extension Change: Equatable where Value: Equatable {}

/// What a watch leaves out and adds.
public struct WatchOptions: Sendable, Hashable {
  /// Puts are not told.
  public var withoutPuts = false
  /// Removals are not told.
  public var withoutRemovals = false
  /// Each change comes with what was there before.
  public var wantsPrevious = false
  /// A key that changed again before it could be told is told once, as it is now.
  public var newestOnly = false

  /// Every change, without what was there before.
  public init() {}
}

/// The changes of some keys, in order, every one once: it goes on by itself when connections break and leaders change.
///
/// The loop over it ends with an error alone, so that its end is never taken for the last change: `CancellationError` if its task is
/// cancelled, or a ``ClientError`` with the code `closed`, `compacted` (the history that the watch still needed is gone) or
/// `unreadable` (of one change; the next call goes on behind it). A reader that falls behind costs a bounded buffer here and nothing at
/// the node. One task reads it.
public struct Watch<Value: Storable>: AsyncSequence, Sendable {
  /// Changes.
  public typealias Element = Change<Value>

  private let handle: WatchHandle
  private let prefix: Key

  init(_ handle: WatchHandle, below prefix: Key) {
    self.handle = handle
    self.prefix = prefix
  }

  /// Reads the changes.
  public func makeAsyncIterator() -> AsyncIterator { AsyncIterator(handle, below: prefix) }

  /// Reads a watch's changes.
  public struct AsyncIterator: AsyncIteratorProtocol {
    /// Changes.
    public typealias Element = Change<Value>

    private let handle: WatchHandle
    private let prefix: Key
    private var changes: [WatchEvent.Change] = []
    private var index = 0

    init(_ handle: WatchHandle, below prefix: Key) {
      self.handle = handle
      self.prefix = prefix
    }

    /// The next change, as soon as there is one; never nil.
    public mutating func next(
      isolation actor: isolated (any Actor)? = #isolation
    ) async throws -> Change<Value>? {
      while index == changes.count {
        if case .changes(let changes, _, _) = try await handle.next() {
          self.changes = changes
          index = 0
        }
      }
      defer { index += 1 }
      return try Change(changes[index], below: prefix)
    }
  }
}

/// Ends the watch when nobody can read it any more.
final class WatchHandle: Sendable {
  private let id: WatchID
  private let engine: ClientEngine
  /// The client lives as long as its watches.
  private let cluster: Cluster

  init(_ id: WatchID, _ cluster: Cluster) {
    self.id = id
    self.cluster = cluster
    engine = cluster.engine
  }

  deinit {
    let (engine, id) = (engine, id)
    Task { await engine.cancelWatch(id) }
  }

  /// What is told next; what ends the watch is thrown.
  func next() async throws -> ClientWatchUpdate {
    guard let news = await engine.nextUpdate(of: id) else {
      try Task.checkCancellation()
      throw ClientError.closed
    }
    switch news {
    case .started, .changes: return news
    case .compacted(let oldest): throw ClientError.compacted(oldest: oldest.rawValue)
    case .refused(let failure): throw ClientError(failure)
    }
  }
}

extension Keyspace {
  /// Watches keys: from a revision on, or from now on.
  ///
  ///     for try await change in try await cluster.watch(.prefix("jobs/"), as: Job.self) {
  ///       print(change.key, change.value)
  ///     }
  ///
  /// - Parameters:
  ///   - keys: What is watched.
  ///   - type: What values are read as.
  ///   - revision: The last revision that is known already. Nil: whatever changes after this call has returned is told.
  ///   - options: What is left out and added.
  /// - Returns: The changes.
  /// - Throws: ``ClientError`` if the present revision can't be found out.
  public func watch<Value: Storable>(
    _ keys: Keys = .all,
    as type: Value.Type = Value.self,
    after revision: UInt64? = nil,
    _ options: WatchOptions = WatchOptions()
  ) async throws -> Watch<Value> {
    let known = if let revision { revision } else { try await cluster.revision() }
    var wanted = WatchRequest(
      watch: 0,
      range: keys.within(prefix).range,
      start: Revision(known + 1)
    )
    wanted.withoutPuts = options.withoutPuts
    wanted.withoutRemovals = options.withoutRemovals
    wanted.wantsPrevious = options.wantsPrevious
    wanted.newestOnly = options.newestOnly
    return Watch(try await cluster.watch(wanted), below: prefix)
  }
}

extension Cluster {
  func watch(_ wanted: WatchRequest) async throws -> WatchHandle {
    guard let id = await engine.watch(wanted) else { throw ClientError.closed }
    return WatchHandle(id, self)
  }
}

import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire
import Synchronization

/// An in-memory copy of a key range that is kept up to date by a watch.
///
///     let settings = try await cluster.mirror(.prefix("settings/"), as: String.self)
///     let color = settings["settings/color"]?.value  // No network round trip.
///
/// A mirror always reflects a single revision, which never decreases, and typically lags the
/// cluster by the network latency. It keeps its contents while the cluster is unreachable. The
/// watch is canceled when the mirror is deallocated.
public final class KeyMirror<Value: Storable>: Sendable {
  private let core: MirrorCore<Value>
  private let task: Task<Void, Never>

  init(_ core: MirrorCore<Value>) {
    self.core = core
    task = Task { await core.synchronize() }
  }

  deinit { task.cancel() }

  /// Accesses the entry for a key, which is `nil` if the key doesn't exist.
  public subscript(_ key: Key) -> Entry<Value>? { core.state.withLock { $0.entries[key] } }

  /// The number of entries in the mirror.
  public var count: Int { core.state.withLock { $0.entries.count } }

  /// All entries, sorted by key.
  public var entries: [Entry<Value>] {
    core.state.withLock { $0.entries.values }.sorted { $0.key < $1.key }
  }

  /// The revision at which the mirror was last loaded or updated.
  public var revision: StoreRevision { StoreRevision(core.state.withLock { $0.revision }) }

  /// The keys omitted from ``entries`` because their values can't be decoded.
  public var unreadable: Set<Key> { core.state.withLock { $0.unreadable } }

  /// Waits until the mirror satisfies a condition.
  ///
  /// - Parameter predicate: The condition, evaluated immediately and after each change.
  /// - Throws: `CancellationError` if the task is canceled, ``ClientError`` if the watch fails or
  ///   the client is closed, or any error thrown by `predicate`.
  public func wait(until predicate: (KeyMirror<Value>) throws -> Bool) async throws {
    while true {
      let version = core.state.withLock { $0.version }
      if try predicate(self) { return }
      try await core.waitForChange(after: version)
    }
  }

  /// Waits until the mirror reflects a write.
  ///
  /// - Parameter revision: The revision returned by a write to the mirrored range.
  /// - Throws: `CancellationError` if the task is canceled, or ``ClientError`` if the watch fails
  ///   or the client is closed.
  public func wait(for revision: StoreRevision) async throws {
    try await wait { $0.revision >= revision }
  }
}

/// The state shared by a mirror and its background task.
///
/// This is a separate object so that the task doesn't retain the mirror.
final class MirrorCore<Value: Storable>: Sendable {
  struct State {
    var entries: [Key: Entry<Value>] = [:]
    var unreadable: Set<Key> = []
    var revision: UInt64 = 0
    /// A counter that is incremented on every update.
    var version = 0
    /// The error that stopped synchronization, if any.
    var failure: (any Error)?
    var waiters: [Int: CheckedContinuation<Void, any Error>] = [:]
    var lastWaiterID = 0
  }

  let state = Mutex(State())
  private let cluster: Cluster
  private let prefix: Key
  private let keys: Keys

  init(_ cluster: Cluster, below prefix: Key, _ keys: Keys) {
    self.cluster = cluster
    self.prefix = prefix
    self.keys = keys
  }

  // MARK: Synchronization

  /// Replaces the mirror's contents with a fresh read of the range.
  func load() async throws {
    var pages = PageReader(cluster, keys, PageQuery())
    var fresh = State()
    while let page = try await pages.next() {
      for entry in page { fresh.apply(entry, below: prefix) }
    }
    let revision = pages.revision
    update { [fresh] state in
      state.entries = fresh.entries
      state.unreadable = fresh.unreadable
      state.revision = revision
    }
  }

  func synchronize() async {
    while true {
      do {
        return try await watch()
      } catch let error as ClientError where error.code == .compacted {
        // The missed changes were compacted, so reload the entire range.
        do { try await loadWithRetry() } catch { return fail(error) }
      } catch {
        return fail(error)
      }
    }
  }

  private func watch() async throws {
    let start = Revision(state.withLock { $0.revision } + 1)
    let handle = try await cluster.watch(WatchRequest(watch: 0, range: keys.range, start: start))
    // A revision may span several events. Buffer them so that it is applied atomically.
    var pendingChanges: [WatchEvent.Change] = []
    while true {
      guard case .changes(let changes, let revision, let isComplete) = try await handle.next()
      else {
        continue
      }
      pendingChanges += changes
      guard isComplete else { continue }
      apply(pendingChanges, revision.rawValue)
      pendingChanges = []
    }
  }

  private func loadWithRetry() async throws {
    while true {
      do { return try await load() } catch let error as ClientError {
        guard error.isTransient else { throw error }
        try await cluster.clock.sleep(for: .milliseconds(100))
      }
    }
  }

  private func apply(_ changes: [WatchEvent.Change], _ revision: UInt64) {
    update { state in
      for change in changes {
        let path = Key(bytes: change.entry.key)
        state.remove(path.dropping(prefix) ?? path)
        if !change.isRemoval { state.apply(Entry(change.entry), below: prefix) }
      }
      state.revision = max(state.revision, revision)
    }
  }

  private func fail(_ error: any Error) {
    update { $0.failure = error }
  }

  private func update(_ change: (inout State) -> Void) {
    let (waiters, failure) = state.withLock { state in
      change(&state)
      state.version += 1
      defer { state.waiters = [:] }
      return (Array(state.waiters.values), state.failure)
    }
    for waiter in waiters {
      if let failure { waiter.resume(throwing: failure) } else { waiter.resume() }
    }
  }

  // MARK: Waiting

  /// Waits until the update counter exceeds `version`.
  func waitForChange(after version: Int) async throws {
    let waiterID = state.withLock { state in
      state.lastWaiterID += 1
      return state.lastWaiterID
    }
    try await withTaskCancellationHandler {
      try await withCheckedThrowingContinuation { continuation in
        let result: Result<Void, any Error>? = state.withLock { state in
          if Task.isCancelled { return .failure(CancellationError()) }
          if let failure = state.failure { return .failure(failure) }
          if state.version > version { return .success(()) }
          state.waiters[waiterID] = continuation
          return nil
        }
        if let result { continuation.resume(with: result) }
      }
    } onCancel: {
      let waiter = state.withLock { $0.waiters.removeValue(forKey: waiterID) }
      waiter?.resume(throwing: CancellationError())
    }
  }
}

extension MirrorCore.State {
  mutating func apply(_ entry: Entry<[UInt8]>, below prefix: Key) {
    if let decodedEntry = try? entry.decoded(as: Value.self, below: prefix) {
      entries[decodedEntry.key] = decodedEntry
    } else {
      unreadable.insert(entry.path.dropping(prefix) ?? entry.path)
    }
  }

  mutating func remove(_ key: Key) {
    entries[key] = nil
    unreadable.remove(key)
  }
}

extension Keyspace {
  /// Creates an in-memory copy of a key range that stays up to date until it is deallocated.
  ///
  /// - Parameters:
  ///   - keys: The keys to mirror.
  ///   - type: The type to decode values as.
  /// - Returns: A mirror loaded with the current contents of the range.
  /// - Throws: ``ClientError`` if the initial read fails.
  public func mirror<Value: Storable>(
    _ keys: Keys = .all,
    as type: Value.Type = Value.self
  ) async throws -> KeyMirror<Value> {
    let core = MirrorCore<Value>(cluster, below: prefix, keys.within(prefix))
    try await core.load()
    return KeyMirror(core)
  }
}

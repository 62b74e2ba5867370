import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire
import Synchronization

/// A copy of a range in this process, which the cluster keeps up to date.
///
///     let settings = try await cluster.mirror(.prefix("settings/"), as: String.self)
///     let color = settings["settings/color"]?.value  // costs no round trip
///
/// The copy is always the range as it was at one revision, and follows the cluster within about a network's delay. It never goes back
/// in time. While no node can be reached it stays as it is. It ends when nobody holds it any more.
public final class Mirror<Value: Storable>: Sendable {
  private let core: MirrorCore<Value>
  private let task: Task<Void, Never>

  init(_ core: MirrorCore<Value>) {
    self.core = core
    task = Task { await core.follow() }
  }

  deinit { task.cancel() }

  /// What a key is now; nil if it has no value.
  public subscript(_ key: Key) -> Entry<Value>? { core.state.withLock { $0.entries[key] } }

  /// How many keys there are.
  public var count: Int { core.state.withLock { $0.entries.count } }

  /// All keys with their values, in order.
  public var entries: [Entry<Value>] {
    core.state.withLock { $0.entries.values }.sorted { $0.key < $1.key }
  }

  /// The store's revision that last changed something in the copy, or that it was read at.
  public var revision: UInt64 { core.state.withLock { $0.revision } }

  /// Keys whose values can't be read as this mirror's type; they are no entries.
  public var unreadable: Set<Key> { core.state.withLock { $0.unreadable } }

  /// Waits until the copy is so.
  ///
  /// Nothing is polled: the question is asked anew after each change.
  ///
  /// - Throws: `CancellationError` if the waiting task is cancelled, ``ClientError`` if the client was closed.
  public func wait(until holds: (Mirror<Value>) throws -> Bool) async throws {
    while true {
      let version = core.state.withLock { $0.version }
      if try holds(self) { return }
      try await core.waitForChange(after: version)
    }
  }

  /// Waits until the copy shows what a write of its range did, by the revision that the write answered.
  public func wait(for revision: UInt64) async throws {
    try await wait { $0.revision >= revision }
  }
}

/// What a mirror and its reading task share: the task must not keep the mirror alive.
final class MirrorCore<Value: Storable>: Sendable {
  struct State {
    var entries: [Key: Entry<Value>] = [:]
    var unreadable: Set<Key> = []
    var revision: UInt64 = 0
    /// How often the copy has changed.
    var version = 0
    /// Why it changes no more.
    var failure: (any Error)?
    var waiters: [Int: CheckedContinuation<Void, any Error>] = [:]
    var lastWaiter = 0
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

  // MARK: Following

  /// Reads the range as it is.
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

  func follow() async {
    while true {
      do {
        return try await watch()
      } catch let error as ClientError where error.code == .compacted {
        // So much was written since that the cluster has forgotten the steps: the range is read anew.
        do { try await loadWithRetry() } catch { return fail(error) }
      } catch {
        return fail(error)
      }
    }
  }

  private func watch() async throws {
    let start = Revision(state.withLock { $0.revision } + 1)
    let handle = try await cluster.watch(WatchRequest(watch: 0, range: keys.range, start: start))
    // A revision that is told in parts is shown when it is whole.
    var told: [WatchEvent.Change] = []
    while true {
      guard case .changes(let changes, let revision, let isWhole) = try await handle.next() else {
        continue
      }
      told += changes
      guard isWhole else { continue }
      apply(told, revision.rawValue)
      told = []
    }
  }

  private func loadWithRetry() async throws {
    while true {
      do { return try await load() } catch let error as ClientError {
        guard error.isTransient else { throw error }
        try await Task.sleep(for: .milliseconds(100))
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

  /// Waits until the copy has changed more often than so.
  func waitForChange(after version: Int) async throws {
    let place = state.withLock { state in
      state.lastWaiter += 1
      return state.lastWaiter
    }
    try await withTaskCancellationHandler {
      try await withCheckedThrowingContinuation { continuation in
        let result: Result<Void, any Error>? = state.withLock { state in
          if Task.isCancelled { return .failure(CancellationError()) }
          if let failure = state.failure { return .failure(failure) }
          if state.version > version { return .success(()) }
          state.waiters[place] = continuation
          return nil
        }
        if let result { continuation.resume(with: result) }
      }
    } onCancel: {
      let waiter = state.withLock { $0.waiters.removeValue(forKey: place) }
      waiter?.resume(throwing: CancellationError())
    }
  }
}

extension MirrorCore.State {
  mutating func apply(_ entry: Entry<[UInt8]>, below prefix: Key) {
    if let readable = try? entry.decoded(as: Value.self, below: prefix) {
      entries[readable.key] = readable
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
  /// Copies a range into this process and keeps the copy up to date: from when this call returns until the copy is let go.
  public func mirror<Value: Storable>(
    _ keys: Keys = .all,
    as type: Value.Type = Value.self
  ) async throws -> Mirror<Value> {
    let core = MirrorCore<Value>(cluster, below: prefix, keys.within(prefix))
    try await core.load()
    return Mirror(core)
  }
}

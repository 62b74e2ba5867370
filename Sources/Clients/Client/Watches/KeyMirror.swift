import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire
import Synchronization

/// Whether a local copy of the cluster's data is receiving updates.
@nonexhaustive
public enum MirrorStatus: Sendable, Hashable {
  /// The copy is receiving updates.
  case current
  /// The copy gets no updates, or gets them several seconds late, and keeps trying to resume.
  case stale(RoostError)
  /// The client was closed, so the copy will never change again.
  case closed
}

/// An in-memory copy of a key range that is kept up to date by a watch.
///
///     let settings = try await cluster.mirror(.prefix("settings/"), as: String.self)
///     let color = settings["settings/color"]?.value  // No network round trip.
///
/// A mirror always reflects a single revision, which never decreases, and typically lags the
/// cluster by the network latency. After any failure, it keeps its contents and retries until it is
/// deallocated or its client is closed. Check ``status`` to find out whether it is up to date.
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

  /// The keys whose latest values can't be decoded, each of which keeps its last valid entry.
  public var unreadable: Set<Key> { core.state.withLock { $0.unreadable } }

  /// Whether the mirror is receiving updates.
  ///
  /// It takes a few seconds to notice that a member hangs or has lost its leader.
  public var status: MirrorStatus { core.state.withLock { $0.status } }

  /// A stream that yields the status now and after each change to the contents or the status.
  ///
  /// Unread changes are coalesced. The stream finishes once the mirror has stopped for good.
  public var updates: AsyncStream<MirrorStatus> { core.subscribe() }

  /// Waits until the mirror satisfies a condition, even while it is stale.
  ///
  /// - Parameter predicate: The condition, evaluated immediately and after each change.
  /// - Throws: `CancellationError` if the task is canceled, ``RoostError`` if the client is closed,
  ///   or any error thrown by `predicate`.
  public func wait(until predicate: (KeyMirror<Value>) throws -> Bool) async throws {
    for await _ in updates where try predicate(self) { return }
    try Task.checkCancellation()
    throw core.cluster.closedError()
  }

  /// Waits until the mirror reflects a write.
  ///
  /// - Parameter revision: The revision returned by a write to the mirrored range.
  /// - Throws: `CancellationError` if the task is canceled, or ``RoostError`` if the client is
  ///   closed.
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
    var status = MirrorStatus.current
    var subscribers: Set<AsyncStream<MirrorStatus>.Continuation> = []
  }

  let state = Mutex(State())
  let cluster: ClusterClient
  private let prefix: Key
  private let keys: Keys

  init(_ cluster: ClusterClient, below prefix: Key, _ keys: Keys) {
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
      for entry in page { report(fresh.apply(entry, below: prefix)) }
    }
    let revision = pages.revision
    update { [fresh] state in
      let oldEntries = exchange(&state.entries, with: fresh.entries)
      for key in fresh.unreadable { state.entries[key] = oldEntries[key] }
      state.unreadable = fresh.unreadable
      state.revision = revision
    }
  }

  /// Keeps the contents up to date until the task is canceled or the client is closed.
  func synchronize() async {
    var needsReload = false
    var backoff = Duration.zero
    while true {
      do {
        try await cluster.clock.sleep(for: backoff)
        if needsReload { try await load() }
        needsReload = false
        try await watch()
      } catch let error as RoostError where error.code != .closed {
        let wasCurrent = state.withLock { $0.status == .current }
        backoff = wasCurrent ? .zero : min(backoff * 2 + .milliseconds(50), .seconds(1))
        if error.isHistoryUnavailable { needsReload = true }
        setStatus(.stale(error))
      } catch {
        return setStatus(.closed)
      }
    }
  }

  private func watch() async throws {
    let start = Revision(state.withLock { $0.revision } + 1)
    let request = WatchRequest(watch: 0, range: keys.range, start: start)
    let handle = try await cluster.watch(request)
    // A revision may span several events. Buffer them so that it is applied atomically.
    var pendingChanges: [WatchEvent.Change] = []
    var interruption: RoostError?
    while true {
      switch try await handle.next() {
      case .changes(let changes, let revision, let isComplete):
        pendingChanges += changes
        if isComplete { apply(exchange(&pendingChanges, with: []), revision.rawValue) }
      case .interruption(let reason): interruption = reason.map { RoostError(.unreachable, $0) }
      default: break
      }
      setStatus(interruption.map { .stale($0) } ?? .current)
    }
  }

  private func apply(_ changes: [WatchEvent.Change], _ revision: UInt64) {
    var errors: [RoostError] = []
    update { state in
      for change in changes {
        let path = Key(bytes: change.entry.key)
        if change.isRemoval {
          state.remove(path.dropping(prefix) ?? path)
        } else if let error = state.apply(Entry(change.entry), below: prefix) {
          errors.append(error)
        }
      }
      state.revision = max(state.revision, revision)
    }
    for error in errors { report(error) }
  }

  private func setStatus(_ status: MirrorStatus) {
    guard status != state.withLock({ $0.status }) else { return }
    update { $0.status = status }
    if case .stale(let error) = status { report(error) }
  }

  private func report(_ error: RoostError?) {
    if let error { cluster.report(error, during: "mirror") }
  }

  private func update(_ change: (inout State) -> Void) {
    let (subscribers, status) = state.withLock { state in
      change(&state)
      return (state.subscribers, state.status)
    }
    for subscriber in subscribers {
      subscriber.yield(status)
      if status == .closed { subscriber.finish() }
    }
  }

  func subscribe() -> AsyncStream<MirrorStatus> {
    AsyncStream(bufferingPolicy: .bufferingNewest(1)) { subscriber in
      subscriber.onTermination = { [weak self] _ in
        _ = self?.state.withLock { $0.subscribers.remove(subscriber) }
      }
      let status = state.withLock { state in
        state.subscribers.insert(subscriber)
        subscriber.yield(state.status)
        return state.status
      }
      if status == .closed { subscriber.finish() }
    }
  }
}

extension MirrorCore.State {
  /// Stores an entry, or returns the reason that it can't be decoded.
  mutating func apply(_ entry: Entry<[UInt8]>, below prefix: Key) -> RoostError? {
    let key = entry.path.dropping(prefix) ?? entry.path
    do {
      entries[key] = try entry.decoded(as: Value.self, below: prefix)
      unreadable.remove(key)
      return nil
    } catch {
      unreadable.insert(key)
      return error as? RoostError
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
  /// - Throws: ``RoostError`` if the initial read fails.
  public func mirror<Value: Storable>(
    _ keys: Keys = .all,
    as type: Value.Type
  ) async throws -> KeyMirror<Value> {
    let core = MirrorCore<Value>(cluster, below: prefix, keys.within(prefix))
    try await core.load()
    return KeyMirror(core)
  }
}

import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire
import Synchronization

/// A change to one key, reported by a watch.
///
/// Values are decoded when you access them, so one that is invalid doesn't end the watch. Accessing
/// it throws a ``RoostError`` with the code `unreadable`.
public struct Change<Value: Storable>: Sendable, Equatable {
  /// The key that changed.
  public let key: Key
  /// The revision at which the change occurred.
  public let revision: StoreRevision
  package let rawEntry: Entry<[UInt8]>?
  package let rawPrevious: Entry<[UInt8]>?
  private let prefix: Key

  /// The new entry, or `nil` if the key was removed.
  public var entry: Entry<Value>? {
    get throws { try rawEntry?.decoded(as: Value.self, below: prefix) }
  }

  /// The new value, or `nil` if the key was removed.
  public var value: Value? { get throws { try entry?.value } }

  /// The previous entry, if it existed and the watch's options include `wantsPrevious`.
  public var previous: Entry<Value>? {
    get throws { try rawPrevious?.decoded(as: Value.self, below: prefix) }
  }

  init(_ change: WatchEvent.Change, below prefix: Key) {
    let path = Key(bytes: change.entry.key)
    key = path.dropping(prefix) ?? path
    revision = StoreRevision(change.entry.modified.rawValue)
    rawEntry = change.isRemoval ? nil : Entry(change.entry)
    rawPrevious = change.previous.map { Entry($0) }
    self.prefix = prefix
  }
}

/// Options that control which changes a watch reports and what they include.
public struct WatchOptions: Sendable, Hashable {
  package var withoutPuts: Bool
  package var withoutRemovals: Bool
  package var wantsPrevious: Bool
  package var newestOnly: Bool

  /// Creates options, which by default report every change without previous entries.
  ///
  /// - Parameters:
  ///   - withoutPuts: Whether to filter out puts.
  ///   - withoutRemovals: Whether to filter out removals.
  ///   - wantsPrevious: Whether each change includes the previous entry.
  ///   - newestOnly: Whether to coalesce undelivered changes to the same key.
  public init(
    withoutPuts: Bool = false,
    withoutRemovals: Bool = false,
    wantsPrevious: Bool = false,
    newestOnly: Bool = false
  ) {
    self.withoutPuts = withoutPuts
    self.withoutRemovals = withoutRemovals
    self.wantsPrevious = wantsPrevious
    self.newestOnly = newestOnly
  }
}

/// An asynchronous sequence that delivers each change to a key range exactly once, in order.
///
/// A watch resumes automatically after connection failures and leader changes. It ends only by
/// throwing, so termination can't be mistaken for the end of the changes. It throws
/// `CancellationError` if the task is canceled, or a ``RoostError`` with a code such as:
///
/// - `closed`: The client was closed.
/// - `compacted`: Undelivered changes have been compacted.
/// - `permissionDenied`: The user may no longer read the keys.
///
/// When a watch loses its node, or that node falls behind, the client looks for another one and
/// reports ``ClientHooks/Event/backgroundFailure(activity:_:)``.
///
/// A slow consumer uses a bounded buffer in the client and no server resources. Only one task at a
/// time may iterate over a watch, and each loop continues where the previous one stopped.
public struct Watch<Value: Storable>: AsyncSequence, Sendable {
  fileprivate let handle: WatchHandle
  fileprivate let prefix: Key
  /// Receives the reason when the watch becomes stale, and `nil` when it is current again.
  package var onInterruption: @Sendable (String?) -> Void

  /// Creates an iterator over the watch's changes.
  public func makeAsyncIterator() -> AsyncIterator { AsyncIterator(watch: self) }

  /// An iterator over a watch's changes.
  public struct AsyncIterator: AsyncIteratorProtocol {
    fileprivate let watch: Watch

    /// Waits for the next change.
    ///
    /// - Parameter actor: The caller's actor isolation.
    /// - Returns: The next change, which is never `nil`.
    /// - Throws: ``RoostError`` or `CancellationError`, as described in ``Watch``.
    public mutating func next(
      isolation actor: isolated (any Actor)? = #isolation
    ) async throws -> Change<Value>? {
      Change(
        try await watch.handle.nextChange(onInterruption: watch.onInterruption),
        below: watch.prefix
      )
    }
  }
}

/// A handle that cancels its watch when it is deallocated.
final class WatchHandle: Sendable {
  private let id: WatchID
  /// A strong reference that keeps the client alive while the watch exists.
  private let cluster: ClusterClient
  private let unreadChanges = Mutex<ArraySlice<WatchEvent.Change>>([])

  init(_ id: WatchID, _ cluster: ClusterClient) {
    self.id = id
    self.cluster = cluster
  }

  deinit {
    let engine = cluster.engine
    let id = id
    Task { await engine.cancelWatch(id) }
  }

  func nextChange(onInterruption: (String?) -> Void) async throws -> WatchEvent.Change {
    while true {
      if let change = unreadChanges.withLock({ $0.popFirst() }) { return change }
      switch try await next() {
      case .changes(let changes, _, _): unreadChanges.withLock { $0 = (Array($0) + changes)[...] }
      case .interruption(let reason): onInterruption(reason)
      case .started, .compacted, .refused: break
      }
    }
  }

  /// Returns the next update, or throws if the watch has terminated.
  func next() async throws -> ClientWatchUpdate {
    guard let update = await cluster.engine.nextUpdate(of: id) else {
      try Task.checkCancellation()
      throw cluster.closedError()
    }
    switch update {
    case .started, .changes, .interruption: return update
    case .compacted(let oldest): throw RoostError.compacted(oldest: oldest.rawValue)
    case .refused(let failure): throw RoostError(failure)
    }
  }
}

extension Keyspace {
  /// Watches a key range for changes.
  ///
  ///     for try await change in try await cluster.watch(.prefix("jobs/"), as: Job.self) {
  ///       print(change.key, try change.value)
  ///     }
  ///
  /// - Parameters:
  ///   - keys: The keys to watch.
  ///   - type: The type to decode values as.
  ///   - revision: The last revision the caller has seen. If `nil`, the watch reports every change
  ///     made after this method returns. If the cluster hasn't reached the revision, the sequence
  ///     throws ``RoostError/Code/futureRevision``.
  ///   - options: The filters and delivery options.
  /// - Returns: An asynchronous sequence of changes.
  /// - Throws: ``RoostError`` if the current revision can't be read or the client is closed.
  public func watch<Value: Storable>(
    _ keys: Keys = .all,
    as type: Value.Type,
    after revision: StoreRevision? = nil,
    options: WatchOptions = WatchOptions()
  ) async throws -> Watch<Value> {
    let lastSeenRevision =
      if let revision { revision.rawValue } else { try await cluster.revision() }
    var request = WatchRequest(
      watch: 0,
      range: keys.within(prefix).range,
      start: Revision(min(lastSeenRevision, .max - 1) + 1)
    )
    request.excludesPuts = options.withoutPuts
    request.excludesDeletes = options.withoutRemovals
    request.wantsPrevious = options.wantsPrevious
    request.newestOnly = options.newestOnly
    return Watch(handle: try await cluster.watch(request), prefix: prefix) { [cluster] reason in
      if let reason { cluster.report(RoostError(.unreachable, reason), during: "watch") }
    }
  }
}

extension ClusterClient {
  func watch(_ request: WatchRequest) async throws -> WatchHandle {
    guard let id = await engine.watch(request) else {
      throw closedError()
    }
    return WatchHandle(id, self)
  }
}

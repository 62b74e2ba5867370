public import RoostValues

/// An asynchronous sequence that yields a key's current value and then its updates.
///
/// By default, changes may be coalesced into the latest value, so a value that is quickly replaced
/// may never appear. Like ``Watch``, the sequence ends only by throwing, but it recovers from
/// compaction by skipping to the current value. An update that can't be decoded is skipped and
/// reported to ``ClientHooks/event``, so the last valid value stays in effect.
public struct CurrentValues<Value: Storable>: AsyncSequence, Sendable {
  fileprivate let space: Namespace
  fileprivate let key: Key
  fileprivate let isCoalescing: Bool

  /// Creates an iterator whose first element is the key's value when iteration starts.
  public func makeAsyncIterator() -> AsyncIterator { AsyncIterator(sequence: self) }

  /// An iterator over the values of a key.
  public struct AsyncIterator: AsyncIteratorProtocol {
    fileprivate let sequence: CurrentValues
    private var changes: Watch<Value>.AsyncIterator?
    private var hasStarted = false

    fileprivate init(sequence: CurrentValues) { self.sequence = sequence }

    /// Returns the current entry on the first call, and waits for a change on later calls.
    ///
    /// - Parameter actor: The caller's actor isolation.
    /// - Returns: The entry, or `.some(nil)` if the key doesn't exist.
    /// - Throws: ``RoostError`` if the read or watch fails or the first value can't be decoded, or
    ///   `CancellationError`.
    public mutating func next(
      isolation actor: isolated (any Actor)? = #isolation
    ) async throws -> Entry<Value>?? {
      let isFirst = !exchange(&hasStarted, with: true)
      while true {
        do {
          guard changes != nil else { return .some(try await restart()) }
          return .some(try await changes?.next()?.entry)
        } catch let error as RoostError where error.code == .unreadable && !isFirst {
          sequence.space.cluster.report(error, during: "watch")
        } catch let error as RoostError where error.isHistoryUnavailable {
          // The missed changes are gone. Only the latest value matters, so read it again.
          changes = nil
        }
      }
    }

    /// Returns the current entry, and starts watching the changes that follow it.
    private mutating func restart() async throws -> Entry<Value>? {
      let namespace = sequence.space
      let page = try await namespace.cluster.page(.key(namespace.path(sequence.key)))
      let watch = try await namespace.watch(
        .key(sequence.key),
        as: Value.self,
        after: page.revision,
        options: WatchOptions(newestOnly: sequence.isCoalescing)
      )
      changes = watch.makeAsyncIterator()
      return try page.values.first?.decoded(as: Value.self, below: namespace.prefix)
    }
  }
}

extension Keyspace {
  /// Observes a key's current value and subsequent updates.
  ///
  ///     for try await color in cluster.values(of: "settings/color", as: String.self) {
  ///       paint(color?.value ?? "white")
  ///     }
  ///
  /// - Parameters:
  ///   - key: The key to observe.
  ///   - type: The type to decode values as.
  ///   - coalescing: Whether changes that haven't been delivered yet may be replaced by the latest
  ///     one. Pass `false` if you are waiting for a value that may not last.
  /// - Returns: An asynchronous sequence of the key's entries.
  public func values<Value: Storable>(
    of key: Key,
    as type: Value.Type,
    coalescing: Bool = true
  ) -> CurrentValues<Value> {
    let space = Namespace(cluster: cluster, prefix: prefix)
    return CurrentValues(space: space, key: key, isCoalescing: coalescing)
  }
}

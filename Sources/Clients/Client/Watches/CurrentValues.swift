public import RoostValues

/// What a key is now, and what it is after each later change: the newest alone, if there were several.
///
/// The loop over it ends with an error alone, as that over a ``Watch`` does; history that is gone is no error here.
public struct CurrentValues<Value: Storable>: AsyncSequence, Sendable {
  /// The key with its value; nil if it has none.
  public typealias Element = Entry<Value>?

  private let cluster: Cluster
  private let prefix: Key
  private let path: Key

  init(_ cluster: Cluster, below prefix: Key, _ path: Key) {
    self.cluster = cluster
    self.prefix = prefix
    self.path = path
  }

  /// Begins with what the key is when the first value is asked for.
  public func makeAsyncIterator() -> AsyncIterator { AsyncIterator(sequence: self) }

  /// Reads what a key is.
  public struct AsyncIterator: AsyncIteratorProtocol {
    /// The key with its value; nil if it has none.
    public typealias Element = Entry<Value>?

    fileprivate let sequence: CurrentValues
    private var changes: Watch<Value>.AsyncIterator?

    fileprivate init(sequence: CurrentValues) { self.sequence = sequence }

    /// What the key is now at the first call, and what it has become at each later one; it waits for a change.
    public mutating func next(
      isolation actor: isolated (any Actor)? = #isolation
    ) async throws -> Entry<Value>?? {
      if changes != nil {
        do {
          return .some(try await changes?.next()?.entry)
        } catch let error as ClientError where error.code == .compacted {
          // Others wrote so much that the steps are forgotten: what the key is now is all that is wanted.
        }
      }
      let cluster = sequence.cluster
      let page = try await cluster.page(.key(sequence.path))
      var options = WatchOptions()
      options.newestOnly = true
      let keys = Keys.key(sequence.path)
      let watch = try await cluster.watch(keys, as: Value.self, after: page.revision, options)
      changes = watch.makeAsyncIterator()
      return .some(try page.values.first?.decoded(as: Value.self, below: sequence.prefix))
    }
  }
}

extension Keyspace {
  /// Follows one key: what it is now, and what it is after each later change.
  ///
  ///     for try await color in cluster.values(of: "settings/color", as: String.self) {
  ///       paint(color?.value ?? "white")
  ///     }
  public func values<Value: Storable>(
    of key: Key,
    as type: Value.Type = Value.self
  ) -> CurrentValues<Value> { CurrentValues(cluster, below: prefix, path(key)) }
}

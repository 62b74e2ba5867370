public import RoostClient

/// A leader election that any client can observe.
///
///     let election = Election<String>("scheduler", in: cluster)
///     try await election.lead(as: hostName) { grant in
///       try await schedule(under: grant)  // Cancelled before another candidate can lead.
///     }
///
/// **Guarantee:** At most one candidate's work runs at a time, provided that the work stops when it
/// is cancelled. Writes fenced by a previous leader's grant are always rejected. A crashed leader
/// is replaced within its session TTL.
public struct Election<Candidate: Storable>: Sendable {
  private let space: Namespace

  /// Creates a handle to the named election.
  ///
  /// - Parameters:
  ///   - name: The name of the election.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("election", name))
  }

  /// Campaigns for leadership and runs `work` each time this candidate is elected, until `work`
  /// returns or throws.
  ///
  /// If leadership is lost, `work` is cancelled, its result is discarded, and the candidate
  /// campaigns again. While the cluster is unreachable, the candidate retries with backoff.
  ///
  /// - Parameters:
  ///   - candidate: The value to publish while this candidate is the leader, such as its address.
  ///   - work: The closure to run as the leader.
  /// - Returns: The result of `work`.
  /// - Throws: Any error thrown by `work`, `CancellationError` if the task is cancelled, or a
  ///   non-transient `RoostError`.
  @discardableResult
  public func lead<Value>(
    as candidate: Candidate,
    _ work: (Grant) async throws -> Value
  ) async throws -> Value {
    func canRetry(_ error: RoostError) -> Bool { error.code == .lockLost || error.isTransient }
    let result: Result<Value, any Error> = try await space.retrying(while: canRetry) {
      try await space.withLock("leader") { grant in
        try await space.put("leader", candidate, expiration: .grant(grant))
        // Wrap errors from `work` so that they aren't mistaken for lock errors and retried.
        do { return .success(try await work(grant)) } catch { return .failure(error) }
      }
    }
    return try result.get()
  }

  /// Returns the current leader, or `nil` if there is none.
  public func leader() async throws -> Candidate? {
    try await space.get("leader", as: Candidate.self)?.value
  }

  /// A sequence that yields the current leader and then each new leader.
  ///
  /// The element is `nil` while there is no leader. Terms are skipped only if their history is
  /// compacted before they are delivered.
  public var leaders: CurrentValues<Candidate> {
    space.values(of: "leader", as: Candidate.self, coalescing: false)
  }
}

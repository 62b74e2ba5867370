public import RoostClient

/// Elects one leader among many candidates, and tells everybody who leads.
///
///     let election = Election<String>("scheduler", in: cluster)
///     try await election.lead(as: hostName) { grant in
///       try await schedule(under: grant)  // cancelled before another can lead
///     }
///
/// **Guarantee:** At most one candidate's work runs at a time, as long as the work ends when it
/// is cancelled. Writes that name the grant of an earlier leader are refused in any case. A dead
/// leader is replaced within its session's lifetime.
public struct Election<Candidate: Storable>: Sendable {
  private let space: Namespace

  /// The election of that name.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("election", name))
  }

  /// Campaigns, and runs `work` each time that this candidate leads, until `work` returns or throws.
  ///
  /// If leadership is lost, `work` is cancelled, and the candidate lines up again.
  ///
  /// - Parameters:
  ///   - me: What the others are told of this candidate, such as its address.
  ///   - isolation: The caller's actor, on which `work` runs.
  ///   - work: What the leader does.
  /// - Returns: What `work` returned.
  /// - Throws: What `work` threw; `CancellationError` if the candidate's task was cancelled.
  @discardableResult
  public func lead<Value: Sendable>(
    as me: Candidate,
    isolation: isolated (any Actor)? = #isolation,
    _ work: @escaping (Grant) async throws -> Value
  ) async throws -> Value {
    while true {
      let end: Result<Value, any Error>
      do {
        end = try await space.withLock("leader", isolation: isolation) { grant in
          try await space.put("leader", me, expiration: .grant(grant))
          // What the work throws ends the candidacy, and is told from what befalls the lock.
          do { return .success(try await work(grant)) } catch { return .failure(error) }
        }
      } catch let error as ClientError where error.code == .lockLost || error.isTransient {
        try await Task.sleep(for: .milliseconds(100))
        continue
      }
      return try end.get()
    }
  }

  /// Who leads now; nil between two leaders.
  public func leader() async throws -> Candidate? { try await space.get("leader")?.value }

  /// Who leads now, and then every new leader; nil between two leaders.
  public var leaders: CurrentValues<Candidate> { space.values(of: "leader") }
}

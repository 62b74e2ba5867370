public import RoostClient
import RoostWire

/// A value that spans independent clusters and survives the loss of an entire cluster.
///
///     let region = MajorityRegister<String>("active-region", on: [berlin, oslo, madrid])
///     try await region.update { $0 == nil || $0 == "berlin" ? "oslo" : $0 }
///
/// **Guarantee:** Updates are serialized and require a majority of the clusters to be reachable. An
/// update that returns was applied exactly once. One that throws was applied at most once, and
/// `mayHaveHappened` reports an unknown outcome. An applied update survives the loss of a minority
/// of the clusters and is visible to later reads. After a restore or quorum recovery on any of the
/// clusters, use a new name, because that cluster may have lost its Paxos promises.
public struct MajorityRegister<Value: Storable>: Sendable {
  private let quorum: Quorum

  /// Creates a handle to the named register.
  ///
  /// All clients must pass the same clusters in the same order.
  ///
  /// - Parameters:
  ///   - name: The name of the register.
  ///   - clusters: Three or five clusters in independent failure domains.
  ///   - timeout: The time limit for each operation to reach a majority.
  public init(_ name: Key, on clusters: [Cluster], timeout: Duration = .seconds(10)) {
    quorum = Quorum(name: .recipe("majority-register", name), clusters: clusters, timeout: timeout)
  }

  /// Returns the current value, or `nil` if the register is empty.
  public func get() async throws -> Value? {
    try Self.decode(try await quorum.run(isIdempotent: true) { $0.value }.state.value)
  }

  /// Atomically replaces the value with the result of a closure.
  ///
  /// - Parameter change: A closure that computes the new value from the current one, where `nil`
  ///   means empty. It may run more than once and must not have side effects.
  /// - Returns: The new value.
  /// - Throws: `ClientError` with the code `noQuorum` if too few clusters respond, or `timedOut` if
  ///   concurrent updates prevent a definite result. Either way, the update may have been applied.
  @discardableResult
  public func update(_ change: @escaping @Sendable (Value?) -> Value?) async throws -> Value? {
    let (wasApplied, state) = try await quorum.run { state in
      try? Self.encode(change(try Self.decode(state.value)))
    }
    let value = try Self.decode(state.value)
    // The change is rejected only if decoding or encoding failed. Decoding succeeded above, so
    // encode again to throw the encoding error to the caller.
    if !wasApplied { _ = try Self.encode(change(value)) }
    return value
  }

  private static func decode(_ bytes: [UInt8]) throws -> Value? {
    do { return bytes.isEmpty ? nil : try Value(decoding: Array(bytes.dropFirst())) } catch {
      throw ClientError(.unreadable, "cannot decode register value as \(Value.self): \(error)")
    }
  }

  private static func encode(_ value: Value?) throws -> [UInt8] {
    let bytes: [UInt8]
    do { bytes = try value.map { [1] + (try $0.encoded()) } ?? [] } catch {
      throw ClientError(.invalid, "cannot encode the value: \(error)")
    }
    let limit = QuorumState.maxValueSize
    guard bytes.count <= limit else {
      throw ClientError(.tooLarge, "value of \(bytes.count) bytes exceeds the limit of \(limit)")
    }
    return bytes
  }
}

/// Runs Paxos rounds for one register against a set of clusters.
struct Quorum: Sendable {
  private struct Response: Sendable {
    let cluster: Int
    let round: UInt64
    var reply: TransactionReply?
    var error: ClientError?
  }

  let name: Key
  let clusters: [Cluster]
  let timeout: Duration

  init(name: Key, clusters: [Cluster], timeout: Duration) {
    precondition(!clusters.isEmpty, "clusters must not be empty")
    self.name = name
    self.clusters = clusters
    self.timeout = timeout
  }

  /// Attempts a change and returns whether it was applied, along with the resulting state.
  ///
  /// An idempotent change is restarted if its outcome is unknown.
  func run(
    isIdempotent: Bool = false,
    _ transform: @escaping @Sendable (QuorumState) -> [UInt8]?
  ) async throws -> (wasApplied: Bool, state: QuorumState) {
    let makeChange = {
      QuorumChange(
        of: name.bytes,
        clusterCount: clusters.count,
        proposer: .random(in: 1 ... .max),
        baseProposalID: .random(in: 0 ... .max),
        transform
      )
    }
    var change = makeChange()
    let deadline = clusters[0].clock.now.advanced(by: timeout)
    var backoff = Duration.milliseconds(5)
    var hasProposed = false
    while true {
      var failedClusters: Set<Int> = []
      let (responses, continuation) = AsyncStream.makeStream(of: Response.self)
      broadcast(change.begin(), change.round, continuation)
      attempt: for await response in responses {
        if let error = response.error, !error.isTransient {
          failedClusters.insert(response.cluster)
          // Retrying can't fix an error such as a missing permission.
          guard clusters.count - failedClusters.count > clusters.count / 2 else {
            throw hasProposed ? ClientError.noMajority(of: clusters.count) : error
          }
        }
        switch change.handleReply(response.cluster, round: response.round, response.reply) {
        case .wait: continue
        case .send(let transaction):
          hasProposed = true
          broadcast(transaction, change.round, continuation)
        case .done(let state): return (true, state)
        case .rejected(let state): return (false, state)
        case .unknown:
          guard isIdempotent else { throw ClientError.registerContention }
          change = makeChange()
          break attempt
        case .retry: break attempt
        }
      }
      try Task.checkCancellation()
      guard clusters[0].clock.now < deadline else {
        throw change.hasConflict ? ClientError.registerContention : .noMajority(of: clusters.count)
      }
      try await clusters[0].clock.sleep(for: backoff * Double.random(in: 0.2...1))
      backoff = min(backoff * 2, .milliseconds(500))
    }
  }

  private func broadcast(
    _ transaction: RoostWire.TransactionOperation,
    _ round: UInt64,
    _ continuation: AsyncStream<Response>.Continuation
  ) {
    for (index, cluster) in clusters.enumerated() {
      Task {
        var response = Response(cluster: index, round: round)
        do { response.reply = try await cluster.transact(transaction) } catch {
          response.error = error as? ClientError
        }
        continuation.yield(response)
      }
    }
  }
}

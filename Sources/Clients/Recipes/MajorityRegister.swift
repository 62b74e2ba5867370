public import RoostClient
import RoostWire

/// Keeps a value on several independent clusters, so that it survives the loss of a whole one.
///
///     let region = MajorityRegister<String>("active-region", on: [berlin, oslo, madrid])
///     try await region.update { $0 == nil || $0 == "berlin" ? "oslo" : $0 }
///
/// **Guarantee:** Changes take effect one after the other, as long as more than half of the
/// clusters can be reached. An update that returns was applied exactly once. One that throws was
/// applied at most once, and `mayHaveHappened` reports an unknown outcome. An applied update
/// survives the loss of a minority of the clusters and is visible to later reads. After restoring
/// or rescuing one of the clusters, use a new name, because that cluster has lost its promises.
public struct MajorityRegister<Value: Storable>: Sendable {
  private let quorum: Quorum

  /// The register of that name; everybody names the same clusters in the same order.
  ///
  /// - Parameters:
  ///   - name: The register's name.
  ///   - clusters: Three or five clusters that don't fail together.
  ///   - timeout: How long a call tries to reach a majority.
  public init(_ name: Key, on clusters: [Cluster], timeout: Duration = .seconds(10)) {
    quorum = Quorum(name: .recipe("majority-register", name), clusters: clusters, timeout: timeout)
  }

  /// The value now; nil if there is none.
  public func get() async throws -> Value? {
    try Self.decode(try await quorum.run(isIdempotent: true) { $0.value }.state.value)
  }

  /// Makes the next value of the present one; nil stands for none.
  ///
  /// - Parameter change: It may be asked more than once, and must do nothing but answer.
  /// - Returns: The new value.
  /// - Throws: `ClientError` with the code `noQuorum` if too few clusters respond, or `timedOut` if
  ///   concurrent updates prevent a definite result. Either way, the update may have been applied.
  @discardableResult
  public func update(_ change: @escaping @Sendable (Value?) -> Value?) async throws -> Value? {
    let (isDone, state) = try await quorum.run { state in
      try? Self.encode(change(try Self.decode(state.value)))
    }
    let value = try Self.decode(state.value)
    // It was refused only because one of the values can't be read or written.
    if !isDone { _ = try Self.encode(change(value)) }
    return value
  }

  private static func decode(_ bytes: [UInt8]) throws -> Value? {
    do { return bytes.isEmpty ? nil : try Value(decoding: Array(bytes.dropFirst())) } catch {
      throw ClientError(.unreadable, "the register holds no \(Value.self): \(error)")
    }
  }

  private static func encode(_ value: Value?) throws -> [UInt8] {
    let bytes: [UInt8]
    do { bytes = try value.map { [1] + (try $0.encoded()) } ?? [] } catch {
      throw ClientError(.invalid, "the value can't be stored: \(error)")
    }
    let limit = QuorumState.maxValueSize
    guard bytes.count <= limit else {
      throw ClientError(.tooLarge, "value of \(bytes.count) bytes exceeds the limit of \(limit)")
    }
    return bytes
  }
}

/// Several clusters that keep a register together, and who asks them.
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
    precondition(!clusters.isEmpty, "a majority needs clusters")
    self.name = name
    self.clusters = clusters
    self.timeout = timeout
  }

  /// Makes a change; false if it does not apply to the newest state, which is answered in any case.
  ///
  /// An idempotent change is restarted if its outcome is unknown.
  func run(
    isIdempotent: Bool = false,
    _ decide: @escaping @Sendable (QuorumState) -> [UInt8]?
  ) async throws -> (isDone: Bool, state: QuorumState) {
    let makeChange = {
      QuorumChange(
        of: name.bytes,
        clusterCount: clusters.count,
        proposer: .random(in: 1 ... .max),
        mark: .random(in: 0 ... .max),
        decide
      )
    }
    var change = makeChange()
    let end = ContinuousClock.now + timeout
    var pause = Duration.milliseconds(5)
    var hasProposed = false
    while true {
      var rejecting: Set<Int> = []
      let (answers, inbox) = AsyncStream.makeStream(of: Response.self)
      broadcast(change.begin(), change.round, inbox)
      attempt: for await answer in answers {
        if let error = answer.error, !error.isTransient {
          rejecting.insert(answer.cluster)
          // Retrying can't fix an error such as a missing permission.
          guard clusters.count - rejecting.count > clusters.count / 2 else {
            throw hasProposed ? ClientError.noMajority(of: clusters.count) : error
          }
        }
        switch change.didAnswer(answer.cluster, round: answer.round, answer.reply) {
        case .wait: continue
        case .send(let transaction):
          hasProposed = true
          broadcast(transaction, change.round, inbox)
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
      guard ContinuousClock.now < end else {
        throw change.hasConflict ? ClientError.registerContention : .noMajority(of: clusters.count)
      }
      try await Task.sleep(for: pause * Double.random(in: 0.2...1))
      pause = min(pause * 2, .milliseconds(500))
    }
  }

  private func broadcast(
    _ transaction: RoostWire.TransactionOperation,
    _ round: UInt64,
    _ inbox: AsyncStream<Response>.Continuation
  ) {
    for (number, cluster) in clusters.enumerated() {
      Task {
        var answer = Response(cluster: number, round: round)
        do { answer.reply = try await cluster.transact(transaction) } catch {
          answer.error = error as? ClientError
        }
        inbox.yield(answer)
      }
    }
  }
}

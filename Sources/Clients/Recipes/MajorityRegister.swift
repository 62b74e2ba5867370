import RoostBase
public import RoostClient
import RoostWire
import Synchronization

/// A value that spans independent clusters and survives the loss of an entire cluster.
///
///     let region = MajorityRegister<String>("active-region", on: [berlin, oslo, madrid])
///     try await region.update { $0 == nil || $0 == "berlin" ? "oslo" : $0 }
///
/// **Guarantee:** Updates are serialized and require a majority of the clusters to be reachable. An
/// update that returns was applied exactly once. One that throws was applied at most once, and
/// `mayHaveHappened` reports an unknown outcome. An applied update survives the loss of a minority
/// of the clusters and is visible to later reads. If any cluster is restored, recovered, or
/// recreated empty, use a new name, because that cluster may have lost its Paxos promises.
///
/// Each cluster keeps two keys per name, even while the register is empty.
public struct MajorityRegister<Value: Storable>: Sendable {
  private let acceptors: Acceptors
  private let timeout: Duration

  /// Creates a handle to the named register.
  ///
  /// All clients must pass the same clusters.
  ///
  /// - Parameters:
  ///   - name: The name of the register.
  ///   - clusters: Three or five clusters in independent failure domains.
  ///   - timeout: The time limit for each operation to reach a majority.
  public init(_ name: Key, on clusters: [ClusterClient], timeout: Duration = .seconds(10)) {
    acceptors = Acceptors(name: .recipe("majority-register", name), clusters: clusters)
    self.timeout = timeout
  }

  /// Returns the current value, or `nil` if the register is empty.
  public func get() async throws -> Value? {
    try acceptors.validate()
    // Commit the state that was read, because it may have reached only a minority so far.
    var options = QuorumChange.Options()
    options.confirmsRejection = true
    var operation = RegisterOperation(acceptors, options) { _ in nil }
    return try Self.decode(try await operation.run(within: timeout).state.value)
  }

  /// Atomically replaces the value with the result of a closure.
  ///
  /// - Parameter change: A closure that computes the new value from the current one, where `nil`
  ///   means empty. It may run more than once and must not have side effects.
  /// - Returns: The new value.
  /// - Throws: `RoostError` with the code `noQuorum` if too few clusters respond, `timedOut` if
  ///   concurrent updates prevent a definite result, or `unreadable` if the current value can't be
  ///   decoded. If the task is cancelled, the update may have been applied.
  @discardableResult
  public func update(_ change: @escaping @Sendable (Value?) -> Value?) async throws -> Value? {
    try acceptors.validate()
    let codingError = Mutex<(any Error)?>(nil)
    var operation = RegisterOperation(acceptors, QuorumChange.Options()) { state in
      do { return try Self.encode(change(try Self.decode(state.value))) } catch {
        codingError.withLock { $0 = error }
        return nil
      }
    }
    let (wasApplied, state) = try await operation.run(within: timeout)
    if !wasApplied, let error = codingError.withLock({ $0 }) { throw error }
    return try Self.decode(state.value)
  }

  private static func decode(_ bytes: [UInt8]) throws -> Value? {
    do { return bytes.isEmpty ? nil : .some(try Value(decoding: Array(bytes.dropFirst()))) } catch {
      throw RoostError(.unreadable, "cannot decode register value as \(Value.self): \(error)")
    }
  }

  private static func encode(_ value: Value?) throws -> [UInt8] {
    let bytes: [UInt8]
    do { bytes = try value.map { [1] + (try $0.encoded()) } ?? [] } catch {
      throw RoostError(.invalid, "cannot encode the value: \(error)")
    }
    let limit = QuorumState.maxValueSize
    guard bytes.count <= limit else {
      throw RoostError(.tooLarge, "value of \(bytes.count) bytes exceeds the limit of \(limit)")
    }
    return bytes
  }
}

/// Runs the Paxos rounds of one change against a set of clusters.
private struct RegisterOperation {
  private enum Input: Sendable {
    case response(Acceptors.Response, cluster: Int, round: UInt64)
    case retry(round: UInt64)
    case timeout
  }

  private static let maxBackoffNanoseconds: UInt64 = 1_000_000_000

  private let acceptors: Acceptors
  private let inputs = AsyncStream.makeStream(of: Input.self)
  private var change: QuorumChange
  private var failures: PermanentFailures
  private var random = SplitMix64(seed: .random(in: 0 ... .max))
  private var roundStartTime: ClientClock.Instant
  /// Whether a competing writer was the reason that the last failed attempt failed.
  private var wasPreempted = false
  private var respondingClusters: Set<Int> = []

  init(
    _ acceptors: Acceptors,
    _ options: QuorumChange.Options,
    _ transform: @escaping @Sendable (QuorumState) -> [UInt8]?
  ) {
    self.acceptors = acceptors
    change = QuorumChange(
      of: acceptors.name.bytes,
      clusterCount: acceptors.clusters.count,
      ids: (.random(in: 1 ... .max), .random(in: 0 ... .max)),
      options: options,
      transform
    )
    failures = PermanentFailures(of: acceptors)
    roundStartTime = acceptors.clock.now
  }

  /// Attempts the change and returns whether it was applied, along with the resulting state.
  mutating func run(within timeout: Duration) async throws -> (wasApplied: Bool, state: QuorumState)
  {
    try Task.checkCancellation()
    let timer = schedule(.timeout, after: timeout)
    defer { timer.cancel() }
    send(change.begin(above: Acceptors.guessBallot()))
    for await input in inputs.stream {
      switch input {
      case .timeout where wasPreempted && respondingClusters.count > acceptors.clusters.count / 2:
        throw RoostError.registerContention(mayHaveHappened: change.mayTakeEffect)
      case .timeout: throw noMajority
      case .retry(let round):
        if round == change.round { send(change.begin(above: Acceptors.guessBallot())) }
      case .response(let response, let cluster, let round):
        let reply = failures.record(response, from: cluster)
        if reply != nil { respondingClusters.insert(cluster) }
        if let error = failures.decisiveError { throw change.mayTakeEffect ? noMajority : error }
        switch change.handleReply(cluster, round: round, reply) {
        case .wait: break
        case .send(let transaction): send(transaction)
        case .retry, .occupied: scheduleRetry()
        case .done(let state): return (true, state)
        case .rejected(let state): return (false, state)
        case .unknown: throw RoostError.registerContention(mayHaveHappened: true)
        }
      }
    }
    throw CancellationError()
  }

  private var noMajority: RoostError {
    .noMajority(of: acceptors.clusters.count, mayHaveHappened: change.mayTakeEffect)
  }

  private mutating func send(_ transaction: RoostWire.TransactionOperation) {
    roundStartTime = acceptors.clock.now
    acceptors.broadcast(transaction) { [round = change.round, inputs = inputs.continuation] in
      inputs.yield(.response($1, cluster: $0, round: round))
    }
  }

  private mutating func scheduleRetry() {
    wasPreempted = change.hasConflict
    // Failures can be immediate, so their round trip says little about when to try again.
    let minRoundTrip = Duration.milliseconds(wasPreempted ? 0 : 20)
    let roundTrip = max(roundStartTime.duration(to: acceptors.clock.now), minRoundTrip)
    var backoff = change.backoff(afterRoundTrip: roundTrip.wholeNanoseconds, &random)
    if backoff > Self.maxBackoffNanoseconds { backoff = random.below(Self.maxBackoffNanoseconds) }
    schedule(.retry(round: change.round), after: .nanoseconds(backoff))
  }

  @discardableResult
  private func schedule(_ input: Input, after delay: Duration) -> Task<Void, any Error> {
    Task { [clock = acceptors.clock, inputs = inputs.continuation] in
      try await clock.sleep(for: delay)
      inputs.yield(input)
    }
  }
}

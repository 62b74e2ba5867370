public import RoostClient

/// A group of tasks, in any number of processes, in which the first failure cancels the others.
///
///     let group = ErrorGroup("import-2031", in: cluster)
///     try await group.run { try await importShard(number) }  // In each worker.
///     try await group.wait()  // In the coordinator, once the workers have started.
///
/// **Guarantee:** When a participant fails, the closures of all others are cancelled, and no new
/// ones start until the group is reset. A participant fails if its closure throws, which includes
/// `CancellationError`, or if it crashes or loses its session. The first failure is stored, and is
/// reported to the other participants and to `wait`.
public struct ErrorGroup: Sendable {
  /// An error that describes the first failure in a group.
  public struct Failure: Error, Hashable, CustomStringConvertible {
    /// The description of the error that the participant threw, truncated to 4 KiB.
    public let description: String

    fileprivate static let lostParticipant = Failure(
      description: "a participant crashed or lost its session"
    )
  }

  /// The keys of a group.
  ///
  /// A participant's `running` key stays until it reports its result, and its `alive` key expires
  /// with its grant. A `running` key on its own therefore indicates a lost participant.
  private struct State {
    var failure: Failure?
    var alive: Set<Key> = []
    /// The participants that are running but not alive.
    var lost: Set<Key> = []
    private var running: Set<Key> = []

    var hasFailed: Bool { failure != nil || !lost.isEmpty }

    mutating func apply(_ key: Key, _ value: [UInt8]?) {
      if key == "failure" { failure = value.map(Failure.init(stored:)) }
      let id: Key
      if let aliveID = key.dropping("alive/") {
        id = aliveID
        if value == nil { alive.remove(id) } else { alive.insert(id) }
      } else if let runningID = key.dropping("running/") {
        id = runningID
        if value == nil { running.remove(id) } else { running.insert(id) }
      } else {
        return
      }
      if running.contains(id), !alive.contains(id) { lost.insert(id) } else { lost.remove(id) }
    }
  }

  private static let maxDescriptionByteCount = 4096

  private let space: Namespace

  /// Creates a handle to the named group.
  ///
  /// - Parameters:
  ///   - name: The name of the group.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("error-group", name))
  }

  /// Runs `body` as a participant, unless the group has already failed.
  ///
  /// - Parameter body: The closure to run. It is cancelled if another participant fails, and before
  ///   the others can consider this one lost.
  /// - Returns: The result of `body`.
  /// - Throws: ``Failure`` if another participant failed before `body` ended, any error thrown by
  ///   `body`, or `RoostError`. The code is `lockLost` if the session is lost.
  @discardableResult
  public func run<Value>(_ body: () async throws -> Value) async throws -> Value {
    let id = Key.unique()
    return try await space.withLock(id) { grant in
      // `start` checks only for a stored failure, and a crash that nobody observed isn't stored.
      let state = try await observe { _ in true }
      if let failure = await firstFailure(in: state) { throw failure }
      try Task.checkCancellation()
      try await space.withoutCancellation { try await start(id, under: grant) }
      let closure = GuardedClosure(on: [], supervisor: space.supervisor)
      let (result, interruption) = await closure.run(body) {
        await waitForInterruption()
      }
      var failure: Failure?
      if case .failure(let error) = result, !(interruption is Failure) {
        failure = Failure(description: "\(interruption ?? error)")
      }
      var reportError: (any Error)?
      do {
        try await space.withoutCancellation { [failure] in
          try await finish(id, with: failure, under: grant)
        }
      } catch { reportError = error }
      if let interruption { throw interruption }
      // If the report failed, the others see a lost participant. Prefer the closure's own error.
      let value = try result.get()
      if let reportError { throw reportError }
      return value
    }
  }

  /// Waits until no participant is running, and throws the first failure if there was one.
  ///
  /// The call returns immediately if no participant has started yet.
  ///
  /// - Throws: ``Failure``, `CancellationError`, or a non-transient `RoostError`. The code is
  ///   `compacted` if the client was disconnected for so long that it may have missed a failure.
  public func wait() async throws {
    if let failure = await firstFailure(in: try await observe { $0.alive.isEmpty }) {
      throw failure
    }
  }

  /// Waits until no participant is running, and then removes any failure so that the name can be
  /// reused.
  ///
  /// A group that hasn't failed leaves no keys behind and doesn't need to be reset.
  ///
  /// - Throws: `CancellationError`, or `RoostError` if a request fails.
  public func reset() async throws {
    var removal = TransactionRequest()
    removal.require(.count(.prefix("alive/"), .equal, 0))
    removal.removeAll(.all)
    while try await !space.perform(removal).succeeded {
      _ = try await observeAcrossHistoryLoss { $0.alive.isEmpty }
    }
  }

  // MARK: Participants

  private func start(_ id: Key, under grant: Grant) async throws {
    var request = TransactionRequest()
    request.require(.absent("failure"))
    // Observers apply changes one at a time, so `alive` must come first.
    request.put("alive" / id, "", expiration: .grant(grant))
    request.put("running" / id, "", under: grant)
    request.otherwise { $0.get("failure") }
    let result: TransactionResult
    do {
      result = try await space.perform(request)
    } catch let error as RoostError where error.mayHaveHappened {
      // If this fails too, the participant may count as lost.
      await space.reportingError(during: "error group update") {
        try await finish(id, with: nil, under: grant)
      }
      throw error
    }
    if case .value(let entry?)? = result.steps.first { throw Failure(stored: entry.value) }
  }

  /// Reports a participant's result, retrying for as long as its grant is held.
  private func finish(_ id: Key, with failure: Failure?, under grant: Grant) async throws {
    var request = TransactionRequest()
    if let failure { request.perform(Self.recording(failure)) }
    request.remove("running" / id, under: grant)
    // A full store may stay full, and the others must not keep running in the meantime.
    func canRetry(_ error: RoostError) -> Bool { error.isTransient && error.code != .storageFull }
    try await space.retrying(while: canRetry) {
      guard await space.validityDeadline(grant) != nil else {
        throw RoostError.lockLost(.unproven)
      }
      try await space.perform(request)
    }
  }

  /// Returns the reason to cancel a participant's closure, or `nil` if the task is cancelled.
  private func waitForInterruption() async -> (any Error)? {
    do {
      return await firstFailure(in: try await observeAcrossHistoryLoss { $0.hasFailed })
    } catch {
      return Task.isCancelled ? nil : error
    }
  }

  // MARK: Failures

  private static func recording(_ failure: Failure) -> TransactionRequest {
    var request = TransactionRequest()
    request.require(.absent("failure"))
    request.put("failure", Array(failure.description.utf8.prefix(maxDescriptionByteCount)))
    request.otherwise { $0.get("failure") }
    return request
  }

  /// Returns the group's failure, first storing it if it is the loss of a participant.
  private func firstFailure(in state: State) async -> Failure? {
    guard state.failure == nil, let id = state.lost.first else { return state.failure }
    var request = TransactionRequest()
    // If the key is gone, the group has been reset.
    request.require(.exists("running" / id))
    request.perform(Self.recording(.lostParticipant))
    // Storing the failure only ensures that later ones don't replace it, so errors are harmless.
    let outcome = await space.reportingError(during: "error group update") {
      try await space.perform(request)
    }
    guard case .transaction(let result)? = outcome?.steps.first,
      case .value(let entry?)? = result.steps.first
    else { return .lostParticipant }
    return Failure(stored: entry.value)
  }

  // MARK: Observing

  /// Returns the first state that satisfies `condition`, without skipping any.
  private func observe(until condition: (State) -> Bool) async throws -> State {
    let (initial, revision) = try await space.retrying(while: \.isTransient) {
      var state = State()
      let revision = StoreRevision(try await space.cluster.revision())
      for try await entry in space.entries(as: [UInt8].self, at: revision) {
        state.apply(entry.key, entry.value)
      }
      return (state, revision)
    }
    var state = initial
    if condition(state) { return state }
    for try await change in try await space.watch(as: [UInt8].self, after: revision) {
      state.apply(change.key, try change.value)
      if condition(state) { return state }
    }
    throw CancellationError()
  }

  private func observeAcrossHistoryLoss(until condition: (State) -> Bool) async throws -> State {
    try await space.restartingAfterHistoryLoss { try await observe(until: condition) }
  }
}

extension ErrorGroup.Failure {
  fileprivate init(stored bytes: [UInt8]) {
    self.init(description: String(decoding: bytes, as: UTF8.self))
  }
}

import RoostClient
import Synchronization

/// The state of a ``CircuitBreaker`` in the cluster and in this process.
///
/// The `state/tripped` key exists while the breaker is open and is rewritten each time it opens.
/// The `state/rest` key expires after the cooldown, and the counters expire after the window.
/// The `state/forced` key exists while the breaker is forced open.
final class BreakerCore: Sendable {
  enum Threshold: Equatable {
    case failures(Int)
    case rate(Double, minimumCalls: Int)

    fileprivate func isReached(by counts: Counts) -> Bool {
      switch self {
      case .failures(let limit): counts.failures >= limit
      case .rate(let rate, let minimumCalls):
        counts.calls >= minimumCalls && Double(counts.failures) / Double(counts.calls) >= rate
      }
    }
  }

  enum Status {
    case closed
    case coolingDown
    case halfOpen
  }

  enum Outcome {
    case success
    case failure
    case cancellation
  }

  /// The permission to make a trial call.
  struct Trial {
    /// The request for the trial lock, which may have failed or may still be pending.
    fileprivate let permit: Task<Permit, any Error>
  }

  fileprivate struct Permit {
    let grant: Grant?
    let isCoolingDown: Bool
  }

  fileprivate struct Counts {
    var calls = 0
    var failures = 0

    mutating func add(isFailure: Bool) {
      calls += 1
      if isFailure { failures += 1 }
    }
  }

  private struct State {
    /// The revision of `state/tripped` when `cooldownEnd` was last updated from it.
    var trippedRevision: StoreRevision?
    /// The end of the cooldown on this process's clock, or `nil` if the breaker is closed.
    var cooldownEnd: ClientClock.Instant?
    /// Whether this process set `cooldownEnd` and the mirror hasn't changed since.
    var isLocalDecision = false
    var local = Counts()
    var localWindowEnd: ClientClock.Instant?
    var unreported = Counts()
    var isReportingSuccesses = false
    var isInTrial = false
    /// Whether the latest update of the shared state was too slow or failed.
    var isClusterUnavailable = false
  }

  private static let updateTimeout = Duration.milliseconds(250)
  private static let permitTimeout = Duration.seconds(1)

  let space: Namespace
  let mirror: KeyMirror<[UInt8]>
  private let threshold: Threshold
  private let window: Duration
  private let cooldown: Duration
  private let state = Mutex(State())

  init(
    _ space: Namespace,
    _ mirror: KeyMirror<[UInt8]>,
    _ threshold: Threshold,
    window: Duration,
    cooldown: Duration
  ) {
    self.space = space
    self.mirror = mirror
    self.threshold = threshold
    self.window = window
    self.cooldown = cooldown
  }

  var clock: ClientClock { space.clock }

  var status: Status {
    guard mirror["state/forced"] == nil else { return .coolingDown }
    return withState { state in
      guard let end = state.cooldownEnd else { return .closed }
      // A disconnected mirror never sees the key expire, so the local clock can end the cooldown.
      let isResting = state.isLocalDecision || mirror["state/rest"] != nil
      return isResting && space.clock.now < end ? .coolingDown : .halfOpen
    }
  }

  /// Calls `body` with the state, after adopting any change that the mirror has received.
  private func withState<Result: Sendable>(_ body: (inout State) -> Result) -> Result {
    state.withLock { state in
      let revision = mirror["state/tripped"]?.modified
      if revision != state.trippedRevision {
        state.trippedRevision = revision
        decide(isOpen: revision != nil, &state)
        state.isLocalDecision = false
      }
      return body(&state)
    }
  }

  private func decide(isOpen: Bool, _ state: inout State) {
    state.cooldownEnd = isOpen ? space.clock.now.advanced(by: cooldown) : nil
    state.isLocalDecision = true
    state.localWindowEnd = nil
    state.unreported = Counts()
  }

  /// Forces the breaker open or resets it, and waits briefly for this process to see that.
  func setForcedOpen(_ isForced: Bool) async throws {
    if isForced {
      try await space.put("state/forced", true)
    } else {
      try await space.removeAll(.all)
      withState { decide(isOpen: false, &$0) }
    }
    let update = Task { try await mirror.wait { ($0["state/forced"] != nil) == isForced } }
    await value(of: update, within: Self.permitTimeout)
    update.cancel()
  }

  func record(_ outcome: Outcome, of trial: Trial?) async {
    if let trial { return await end(trial, with: outcome) }
    switch outcome {
    case .success: recordSuccess()
    case .failure: await recordFailure()
    case .cancellation: break
    }
  }

  // MARK: Counting

  private func count(isFailure: Bool, _ state: inout State) {
    let now = space.clock.now
    if state.localWindowEnd.map({ now >= $0 }) ?? true {
      state.local = Counts()
      state.localWindowEnd = now.advanced(by: window)
    }
    state.local.add(isFailure: isFailure)
    state.unreported.add(isFailure: isFailure)
  }

  private func recordSuccess() {
    guard case .rate = threshold else { return }
    let startsReporting = withState { state in
      count(isFailure: false, &state)
      return !exchange(&state.isReportingSuccesses, with: true)
    }
    guard startsReporting else { return }
    Task {
      repeat {
        // A lost report only makes the shared rate less precise.
        do { try await report() } catch let error as RoostError {
          space.cluster.report(error, during: "circuit breaker update")
        }
        try await space.clock.sleep(for: window / 100)
      } while withState({ state in
        state.isReportingSuccesses = state.unreported.calls > 0
        return state.isReportingSuccesses
      })
    }
  }

  private func recordFailure() async {
    withState { count(isFailure: true, &$0) }
    if await update({ try await self.report() }) { return }
    let opens = withState { state in
      guard state.cooldownEnd == nil, threshold.isReached(by: state.local) else { return false }
      decide(isOpen: true, &state)
      return true
    }
    if opens { Task { try await publishOpening() } }
  }

  /// Tells the other processes that the breaker is open, retrying until its cooldown ends.
  private func publishOpening() async throws {
    var trip = opening()
    trip.require(.absent("state/rest"))
    try await space.retrying(while: \.isTransient) {
      if status == .coolingDown { try await space.perform(trip) }
    }
  }

  /// Adds the unreported calls to the shared counters, and opens the breaker if they require it.
  private func report() async throws {
    let (counts, revision) = withState { state in
      (exchange(&state.unreported, with: Counts()), state.trippedRevision)
    }
    guard counts.calls > 0 else { return }
    var request = TransactionRequest()
    request.add(counts.calls, to: "counts/calls", expiration: .time(window))
    request.add(counts.failures, to: "counts/failures", expiration: .time(window))
    let sums: [Int]
    do {
      sums = try await space.perform(request).steps.compactMap { step in
        guard case .written(let write) = step else { return nil }
        return write.number.map { Int($0) }
      }
    } catch let error as RoostError where [.notANumber, .numberOverflow].contains(error.code) {
      try await space.removeAll(.prefix("counts/"))
      throw error
    }
    withState { $0.isClusterUnavailable = false }
    guard sums.count == 2, threshold.isReached(by: Counts(calls: sums[0], failures: sums[1])) else {
      return
    }
    // Don't wait for the mirror, unless it has already delivered a newer decision.
    withState { state in
      if state.cooldownEnd == nil, state.trippedRevision == revision {
        decide(isOpen: true, &state)
      }
    }
    try await publishOpening()
  }

  private func opening() -> TransactionRequest {
    var request = TransactionRequest()
    request.put("state/rest", 1, expiration: .time(cooldown))
    request.put("state/tripped", 1)
    request.removeAll(.prefix("counts/"))
    return request
  }

  // MARK: Trial calls

  /// Obtains permission for a trial call, which this process grants itself if the cluster can't.
  ///
  /// - Throws: ``CircuitBreaker/Open`` if another call is the trial, or `CancellationError`.
  func beginTrial() async throws -> Trial {
    guard withState({ !exchange(&$0.isInTrial, with: true) }) else { throw CircuitBreaker.Open() }
    let trial = Trial(permit: Task { try await requestPermit() })
    let permit = await value(of: trial.permit, within: Self.permitTimeout)
    withState { $0.isClusterUnavailable = permit == nil && !Task.isCancelled }
    let isDenied = permit.map { $0.grant == nil || $0.isCoolingDown } ?? false
    guard isDenied || Task.isCancelled else { return trial }
    await end(trial, with: .cancellation)
    try Task.checkCancellation()
    throw CircuitBreaker.Open()
  }

  private func requestPermit() async throws -> Permit {
    guard let grant = try await space.acquire("trial", timeout: .zero) else {
      return Permit(grant: nil, isCoolingDown: false)
    }
    // The mirror may be stale: another process's trial may have just restarted the cooldown. If
    // the read fails, the grant still has to be returned so that it is released.
    let isCoolingDown = await space.reportingError(during: "circuit breaker update") {
      try await space.get("state/rest", as: [UInt8].self) != nil
    }
    return Permit(grant: grant, isCoolingDown: isCoolingDown ?? false)
  }

  private func end(_ trial: Trial, with outcome: Outcome) async {
    withState { state in
      if outcome != .cancellation { decide(isOpen: outcome == .failure, &state) }
    }
    await update {
      guard let grant = try await trial.permit.value.grant else { return }
      var request = outcome == .failure ? self.opening() : TransactionRequest()
      if outcome == .success {
        for key: Key in ["state/rest", "state/tripped"] { request.remove(key) }
        request.removeAll(.prefix("counts/"))
      }
      request.require(.held(grant))
      // If this fails, another trial call follows.
      if outcome != .cancellation {
        _ = try await self.space.releasingOnError(grant) { try await self.space.perform(request) }
      }
      try await self.space.release(grant)
    }
    withState { $0.isInTrial = false }
  }

  // MARK: Bounded waits

  /// Starts an update of the shared state, and returns whether it succeeded promptly.
  ///
  /// The update continues in the background. Callers don't wait again until one has succeeded.
  @discardableResult
  private func update(_ operation: @escaping @Sendable () async throws -> Void) async -> Bool {
    let isAvailable = withState { !$0.isClusterUnavailable }
    let task = Task {
      do { try await operation() } catch let error as RoostError {
        space.cluster.report(error, during: "circuit breaker update")
        throw error
      }
      withState { $0.isClusterUnavailable = false }
      return true
    }
    guard isAvailable else { return false }
    if await value(of: task, within: Self.updateTimeout) != nil { return true }
    if !Task.isCancelled { withState { $0.isClusterUnavailable = true } }
    return false
  }

  /// Returns a task's value, or `nil` if it fails, the time runs out, or the caller is cancelled.
  private func value<Value: Sendable>(
    of task: Task<Value, any Error>,
    within timeout: Duration
  ) async -> Value? {
    let didEnd = OneTimeEvent()
    Task {
      _ = await task.result
      didEnd.signal()
    }
    await didEnd.wait(until: clock.now.advanced(by: timeout), on: clock)
    return didEnd.hasHappened ? try? await task.value : nil
  }
}

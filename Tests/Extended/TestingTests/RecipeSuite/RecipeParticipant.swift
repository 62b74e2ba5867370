import RoostTesting
import Synchronization

/// One of the concurrent users of a recipe in a ``RecipeRun``.
final class RecipeParticipant: Sendable {
  private struct State {
    var clusters: [ClusterClient] = []
    var task: Task<Void, any Error>?
    var error: (any Error)?
    var attempt = 0
    var callCount = 0
  }

  /// The participant that the current task belongs to.
  @TaskLocal static var current: RecipeParticipant?

  let index: Int
  /// The participant's client of each test cluster, which siblings in an election share.
  var clusters: [ClusterClient] {
    get { state.withLock { $0.clusters } }
    set { state.withLock { $0.clusters = newValue } }
  }
  /// Whether the scenario disrupts this participant.
  let isVictim: Bool
  /// The time that the work takes to stop once it is canceled.
  private let stopTime: Duration
  private let state = Mutex(State())

  init(_ index: Int, clusters: [ClusterClient], isVictim: Bool, stopTime: Duration) {
    self.index = index
    self.isVictim = isVictim
    self.stopTime = stopTime
    self.clusters = clusters
  }

  /// The participant's client of the first test cluster.
  var cluster: ClusterClient { clusters[0] }
  /// The error that ended the latest attempt, or `nil` if it succeeded.
  var error: (any Error)? { state.withLock { $0.error } }
  /// The number of the current attempt, which is 2 for a restarted victim.
  var attempt: Int { state.withLock { $0.attempt } }
  /// The number of calls that the participant has started.
  var callCount: Int { state.withLock { $0.callCount } }
  var isRunning: Bool { state.withLock { $0.task != nil } }

  /// Sleeps as a stand-in for the work that a recipe guards.
  ///
  /// The work outlasts the delay before the disruption. On its first attempt, a victim's work also
  /// outlasts its session.
  func work() async throws {
    let isLong = isVictim && attempt == 1
    let clock = cluster.clock
    do {
      try await clock.sleep(for: isLong ? RecipeRun.sessionLifetime * 2 : .milliseconds(400))
    } catch {
      try await Task { try await clock.sleep(for: stopTime) }.value
      throw error
    }
  }

  // MARK: Harness

  func run(_ body: @escaping @Sendable (RecipeParticipant) async throws -> Void) async {
    state.withLock { $0.attempt += 1 }
    let task = Task {
      try await cluster.clock.sleep(for: .milliseconds(10) * index)
      try await Self.$current.withValue(self) { try await body(self) }
    }
    state.withLock { $0.task = task }
    let result = await withTaskCancellationHandler {
      await task.result
    } onCancel: {
      task.cancel()
    }
    state.withLock { state in
      state.task = nil
      if case .failure(let error) = result { state.error = error } else { state.error = nil }
    }
  }

  func cancel() { state.withLock { $0.task }?.cancel() }

  func countCall() { state.withLock { $0.callCount += 1 } }
}

/// Tracks how many participants are inside a guarded section.
final class OccupancyGauge: Sendable {
  private let counts = Mutex((current: 0, peak: 0, completed: 0))

  /// The largest number of participants that were inside at the same time.
  var peak: Int { counts.withLock { $0.peak } }
  /// The number of times that a participant left without an error.
  var completedCount: Int { counts.withLock { $0.completed } }

  /// Counts the caller as inside while `body` runs.
  func occupy(_ body: () async throws -> Void) async rethrows {
    counts.withLock { counts in
      counts.current += 1
      counts.peak = max(counts.peak, counts.current)
    }
    defer { counts.withLock { $0.current -= 1 } }
    try await body()
    counts.withLock { $0.completed += 1 }
  }
}

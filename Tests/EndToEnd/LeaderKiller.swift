import TestSupport
import RoostClient
import Synchronization
import Testing

extension Servers {
  /// Runs `work` while one leader after the other is killed and comes back, and answers what it returned.
  func whileLeadersAreKilled<Result: Sendable>(
    _ work: @escaping @Sendable () async throws -> Result
  ) async throws -> Result {
    let ends = Tally()
    let task = Task {
      defer { ends.add() }
      return try await work()
    }
    for kills in 0..<scaled(3, full: 20) {
      let leader = try await leader()
      // Each leader serves longer than the last, so the work progresses on a slow machine too.
      try await Task.sleep(for: .milliseconds(100) * kills)
      if kills > 0, ends.count > 0 { break }
      crash(leader)
      try start(leader)
    }
    return try await task.value
  }

  /// So many clients of their own, as separate processes would be.
  func clients(_ count: Int, sessionLifetime: Duration = .seconds(10)) throws -> [Cluster] {
    var configuration = configuration()
    configuration.sessionLifetime = sessionLifetime
    return try (0..<count).map { _ in try Cluster(configuration) }
  }
}

/// A number that tasks count up.
final class Tally: Sendable {
  private let number = Atomic(0)
  var count: Int { number.load(ordering: .relaxed) }

  /// Counts one more, and answers the number.
  @discardableResult
  func add() -> Int { number.add(1, ordering: .relaxed).newValue }
}

/// What tasks write down.
final class Notebook<Note: Sendable>: Sendable {
  private let state = Mutex<[Note]>([])
  var notes: [Note] { state.withLock { $0 } }
  func write(_ note: Note) { state.withLock { $0.append(note) } }
}

/// Counts how many are somewhere at the same time.
final class Crowd: Sendable {
  private let state = Mutex((now: 0, most: 0, total: 0))

  /// The most that were there at a time, and how many came in all.
  var most: Int { state.withLock { $0.most } }
  var total: Int { state.withLock { $0.total } }
  var now: Int { state.withLock { $0.now } }

  func pass<Result>(_ body: () async throws -> Result) async rethrows -> Result {
    state.withLock { state in
      state.now += 1
      state.total += 1
      state.most = max(state.most, state.now)
    }
    defer { state.withLock { $0.now -= 1 } }
    return try await body()
  }
}

import Synchronization

/// An event that happens at most once, and that any number of tasks can wait for.
package final class OneTimeEvent: Sendable {
  private struct State {
    var hasHappened = false
    var handlers: [Int: @Sendable () -> Void] = [:]
    var lastID = 0
  }

  private let state = Mutex(State())

  package init() {}

  package var hasHappened: Bool { state.withLock { $0.hasHappened } }

  package func signal() {
    let handlers = state.withLock { state in
      state.hasHappened = true
      return exchange(&state.handlers, with: [:])
    }
    for handler in handlers.values { handler() }
  }

  /// Calls `handler` once the event has happened, and returns an ID for ``removeHandler(_:)``.
  @discardableResult
  func addHandler(_ handler: @escaping @Sendable () -> Void) -> Int {
    let (id, hasHappened) = state.withLock { state in
      state.lastID += 1
      if !state.hasHappened { state.handlers[state.lastID] = handler }
      return (state.lastID, state.hasHappened)
    }
    if hasHappened { handler() }
    return id
  }

  func removeHandler(_ id: Int) { _ = state.withLock { $0.handlers.removeValue(forKey: id) } }

  /// Waits until the event has happened or the task is canceled.
  package func wait(isolation: isolated (any Actor)? = #isolation) async {
    let id = state.withLock { state in
      state.lastID += 1
      return state.lastID
    }
    await withTaskCancellationHandler {
      await withCheckedContinuation(isolation: isolation) { continuation in
        let isWaiting = state.withLock { state in
          guard !state.hasHappened, !Task.isCancelled else { return false }
          state.handlers[id] = { continuation.resume() }
          return true
        }
        if !isWaiting { continuation.resume() }
      }
    } onCancel: {
      state.withLock { $0.handlers.removeValue(forKey: id) }?()
    }
  }

  /// Waits until the event has happened, the deadline has passed, or the task is canceled.
  package func wait(until deadline: ClientClock.Instant, on clock: ClientClock) async {
    guard !hasHappened else { return }
    await withTaskGroup { group in
      group.addTask { await self.wait() }
      group.addTask { try? await clock.sleep(until: deadline) }
      await group.next()
      group.cancelAll()
    }
  }
}

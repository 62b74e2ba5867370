import RoostClient

/// The event that a caller must wait for before it tries again.
enum RetryTrigger: Sendable {
  case delay(Duration)
  /// The removal of any of the keys after the given revision.
  case removal(Keys, after: StoreRevision)
}

extension Keyspace {
  /// Runs `operation` again, with backoff, for as long as its errors satisfy a predicate.
  ///
  /// The caller doesn't see these errors, so they are passed to the event hook.
  func retrying<Result>(
    while shouldRetry: (RoostError) -> Bool,
    _ operation: () async throws -> Result
  ) async throws -> Result {
    var backoff = Duration.milliseconds(100)
    while true {
      do { return try await operation() } catch let error as RoostError where shouldRetry(error) {
        cluster.report(error, during: "retry")
      }
      try await clock.sleep(for: backoff * Double.random(in: 0.5...1))
      backoff = min(backoff * 2, .seconds(1))
    }
  }

  /// Runs `operation` again if it fails because the history that it watches is unavailable.
  func restartingAfterHistoryLoss<Result>(
    _ operation: () async throws -> Result
  ) async throws -> Result {
    while true {
      do { return try await operation() } catch let error as RoostError {
        guard error.isHistoryUnavailable else { throw error }
      }
    }
  }

  /// Runs `body`, and releases `grant` if it throws.
  func releasingOnError<Result>(
    _ grant: Grant,
    _ body: () async throws -> Result
  ) async throws -> Result {
    do { return try await body() } catch {
      await releaseEventually(grant, after: error)
      throw error
    }
  }

  /// Repeats `attempt` until it returns `nil`, taking turns with other callers in FIFO order.
  ///
  /// Only the holder of the lock `line` retries, so each caller makes a constant number of calls.
  /// The lock isn't needed for correctness, so a caller that loses it continues.
  ///
  /// The first attempt bypasses the line and can overtake it. Transactions can't test whether a
  /// lock is free, so preventing that would triple the cost of an uncontended call.
  func waitInLine(
    _ line: Key,
    isRepeatable: Bool,
    _ attempt: () async throws -> RetryTrigger?
  ) async throws {
    guard try await attempt() != nil else { return }
    let grant = try await retrying(while: \.isOutage) { try await acquire(.exclusive(line)) }
    try await releasingOnError(grant) {
      func canRetry(_ error: RoostError) -> Bool {
        error.isOutage && (isRepeatable || !error.mayHaveHappened)
      }
      while let trigger = try await retrying(while: canRetry, attempt) {
        switch trigger {
        case .delay(let delay): try await cluster.sleepUnlessClosed(for: delay)
        case .removal(let keys, let revision): _ = try await nextRemoval(of: keys, after: revision)
        }
      }
    }
    await releaseEventually(grant)
  }

  /// Waits until one of the keys is removed, and returns the revision of the removal.
  ///
  /// The result is `nil` if a removal may have been missed because of compaction.
  func nextRemoval(of keys: Keys, after revision: StoreRevision) async throws -> StoreRevision? {
    let options = WatchOptions(withoutPuts: true)
    let removals = try await watch(keys, as: [UInt8].self, after: revision, options: options)
    var iterator = removals.makeAsyncIterator()
    do {
      return try await iterator.next()?.revision
    } catch let error as RoostError where error.isHistoryUnavailable {
      return nil
    }
  }

  /// Waits until a range is empty, even if only for one revision.
  func waitUntilEmpty(_ keys: Keys) async throws {
    try await restartingAfterHistoryLoss {
      let (initialCount, revision) = try await countWithRevision(keys)
      var count = initialCount
      guard count > 0 else { return }
      for try await change in try await watch(keys, as: [UInt8].self, after: revision) {
        if change.rawEntry?.version == 1 {
          count += 1
        } else if change.rawEntry == nil {
          count -= 1
        }
        if count == 0 { return }
      }
    }
  }
}

extension Keyspace {
  /// Runs a step that the caller can do without, and passes its error to the event hook.
  @discardableResult
  func reportingError<Value>(
    during activity: String,
    _ step: () async throws -> Value
  ) async -> Value? {
    do { return try await step() } catch {
      if let error = error as? RoostError { cluster.report(error, during: activity) }
      return nil
    }
  }
}

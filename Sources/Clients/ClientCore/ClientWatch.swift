import RoostBase
package import RoostWire

/// The identifier of an application's watch, which is never reused.
package struct WatchID: WireNumber {
  package let rawValue: UInt64
  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// The client-side state of a watch, including the position to resume from after a failover.
struct ClientWatch: Sendable {
  enum State: Equatable, Sendable {
    /// Waiting to be registered with a node.
    case idle
    /// Waiting to retry after a transient rejection.
    case paused
    /// Registered with the endpoint at the given index.
    case running(Int)
    /// Suspended until the application consumes its buffered changes.
    case backpressured
    /// Canceled or rejected, and waiting to be removed from the table.
    case ended
  }

  let id: WatchID
  let originalRequest: WatchRequest
  var state = State.idle
  /// The watch ID sent to the node, which changes with each attempt so stale events can be ignored.
  var wireID: UInt64 = 0
  /// The first revision that hasn't been fully delivered, or 0 to start with the next change.
  var nextRevision: Revision
  /// The number of changes in `nextRevision` that have already been delivered.
  var deliveredCount = 0
  /// The number of duplicate changes in `nextRevision` left to skip after resuming.
  var skipCount = 0
  /// The size in bytes of the delivered changes that the application hasn't consumed yet.
  var unreadByteCount = 0
  /// Whether any node has confirmed the watch.
  var isStarted = false
  private var isInterrupted = false

  init(id: WatchID, originalRequest: WatchRequest) {
    self.id = id
    self.originalRequest = originalRequest
    nextRevision = originalRequest.start
  }

  /// The request that starts or resumes the watch at `nextRevision`.
  var request: WatchRequest {
    var request = WatchRequest(watch: wireID, range: originalRequest.range, start: nextRevision)
    request.excludesPuts = originalRequest.excludesPuts
    request.excludesDeletes = originalRequest.excludesDeletes
    request.wantsPrevious = originalRequest.wantsPrevious
    request.newestOnly = originalRequest.newestOnly
    request.wantsProgress = originalRequest.wantsProgress
    return request
  }

  /// Records why the watch can't receive changes, or `nil` if it can, and reports a transition.
  mutating func setInterruption(_ reason: String?, into effects: inout ClientEffects) {
    guard isInterrupted != (reason != nil) else { return }
    isInterrupted.toggle()
    effects.notices.append(.watch(id, .interruption(reason)))
  }

  /// Advances past an event and returns the changes that haven't been delivered before.
  mutating func accept(_ event: WatchEvent) -> [WatchEvent.Change] {
    // Fast path: if the event is complete and has no duplicates, reuse its array of changes. All
    // watches that receive the event then share that array instead of copying it.
    let changes = !event.hasMore && isNew(event) ? event.changes : undeliveredChanges(event)
    if !event.hasMore, event.revision >= nextRevision {
      nextRevision = Revision(event.revision.rawValue + 1)
      deliveredCount = 0
      skipCount = 0
    }
    return changes
  }

  /// Returns whether all of an event's changes are undelivered, in order, and no newer than
  /// `event.revision`.
  private func isNew(_ event: WatchEvent) -> Bool {
    guard deliveredCount == 0, skipCount == 0 else { return false }
    var lastRevision = nextRevision
    for change in event.changes {
      guard change.entry.modified >= lastRevision else { return false }
      lastRevision = change.entry.modified
    }
    return lastRevision <= event.revision
  }

  private mutating func undeliveredChanges(_ event: WatchEvent) -> [WatchEvent.Change] {
    var changes: [WatchEvent.Change] = []
    changes.reserveCapacity(event.changes.count)
    for change in event.changes {
      let revision = change.entry.modified
      guard revision >= nextRevision else { continue }
      if revision > nextRevision {
        nextRevision = revision
        deliveredCount = 0
        skipCount = 0
      }
      if skipCount > 0 {
        skipCount -= 1
        continue
      }
      deliveredCount += 1
      changes.append(change)
    }
    return changes
  }
}

extension WatchEvent.Change {
  /// The approximate memory footprint of the change, in bytes.
  package var byteCount: Int {
    64 + entry.key.count + entry.value.count
      + (previous.map { $0.key.count + $0.value.count } ?? 0)
  }
}

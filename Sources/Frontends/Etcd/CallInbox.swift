import RoostBase

/// The inputs that wait until a call can produce output.
///
/// A client pays far more for a message than for an event. Events that wait here for the same
/// watches therefore become one message, but none waits for another to arrive.
struct CallInbox: Sendable {
  enum Delivery: Sendable {
    /// Consecutive events of the given watches.
    case events([EncodedWatchEvent], watches: [UInt32])
    /// A reply that must not overtake earlier events.
    case reply([UInt8], step: Int)
  }

  /// The size of the changes up to which events are combined.
  private static let maxCombinedByteCount = 16 << 10

  private var deliveries = ReleasingQueue<Delivery>()
  /// The number of deliveries at the front that have already been combined where possible.
  private var combinedCount: Int32 = 0
  /// The number of events and replies.
  private(set) var count: Int32 = 0

  var isEmpty: Bool { deliveries.isEmpty }

  /// Adds a reply or a single event.
  mutating func append(_ delivery: Delivery) {
    deliveries.append(delivery)
    count += 1
  }

  /// Returns the first delivery, which then stays the same until it is removed.
  ///
  /// - Parameters:
  ///   - isBetweenRevisions: Returns whether a watch has no part of a revision or buffered events.
  ///   - budget: The budget to charge.
  /// - Returns: The delivery, or `nil` if there is none.
  mutating func first(
    combiningWhere isBetweenRevisions: (UInt32) -> Bool,
    _ budget: inout WorkBudget
  ) -> Delivery? {
    if combinedCount == 0 {
      if deliveries.count > 1 { combine(isBetweenRevisions, &budget) }
      combinedCount = Int32(deliveries.count)
    }
    return deliveries.first
  }

  @discardableResult
  mutating func popFirst() -> Delivery? {
    guard let delivery = deliveries.popFirst() else { return nil }
    combinedCount = max(combinedCount - 1, 0)
    switch delivery {
    case .events(let events, _): count -= Int32(events.count)
    case .reply: count -= 1
    }
    return delivery
  }

  private mutating func combine(_ isBetweenRevisions: (UInt32) -> Bool, _ budget: inout WorkBudget)
  {
    var runs: [(events: [EncodedWatchEvent], watches: [UInt32], byteCount: Int)] = []
    // The index of the run that has each watch's latest event.
    var lastRuns: [UInt32: Int] = [:]
    // The last fragment of a revision looks like any other event, but must stay separate.
    var hasFragments = false
    func endRuns() {
      for run in runs { deliveries.append(.events(run.events, watches: run.watches)) }
      runs = []
      lastRuns = [:]
    }
    for _ in 0..<deliveries.count {
      guard let delivery = deliveries.popFirst() else { break }
      if case .events(let events, _) = delivery, events[0].hasMore { hasFragments = true }
      guard case .events(let events, let watches) = delivery, !hasFragments,
        !events[0].changes.isEmpty
      else {
        endRuns()
        deliveries.append(delivery)
        continue
      }
      budget.charge(steps: 4 + watches.count)
      let byteCount = events[0].changes.count
      if let index = lastRuns[watches[0]], runs[index].watches == watches,
        runs[index].byteCount + byteCount <= Self.maxCombinedByteCount,
        watches.allSatisfy({ lastRuns[$0] == index }),
        runs[index].events.count > 1 || watches.allSatisfy(isBetweenRevisions)
      {
        runs[index].events += events
        runs[index].byteCount += byteCount
      } else {
        for watch in watches { lastRuns[watch] = runs.count }
        runs.append((events, watches, byteCount))
      }
    }
    endRuns()
  }
}

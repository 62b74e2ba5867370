import RoostBase
import RoostWire

/// The inputs that wait until a call can produce output.
///
/// Many programs handle only the first event of a message, because etcd sends each revision
/// separately to a client that keeps up. Events are therefore combined only for a client that is
/// behind or reads history, which pays far more for a message than for an event.
struct CallInbox: Sendable {
  enum Delivery: Sendable {
    /// Consecutive events of the given watches.
    case events([EncodedWatchEvent], watches: [UInt32])
    /// A reply that must not overtake earlier events.
    case reply([UInt8], step: Int)

    fileprivate var revisionCount: Int32 {
      guard case .events(let events, _) = self else { return 0 }
      return Int32(events.reduce(0) { $0 + $1.revisionCount })
    }
  }

  /// The size of the changes up to which events are combined.
  private static let maxCombinedByteCount = 16 << 10
  /// The number of waiting revisions beyond which a client is behind, which is etcd's buffer size.
  private static let maxWaitingRevisionCount: Int32 = 128

  private var deliveries = ReleasingQueue<Delivery>()
  /// The number of deliveries at the front that have already been combined where possible.
  private var combinedCount: Int32 = 0
  /// The number of events and replies.
  private(set) var count: Int32 = 0
  private var revisionCount: Int32 = 0

  var isEmpty: Bool { deliveries.isEmpty }
  /// Whether the first delivery is one message per watch, instead of one per revision and watch.
  var isFirstCombined: Bool { combinedCount > 0 }
  var first: Delivery? { deliveries.first }

  /// Adds a reply or a single event.
  mutating func append(_ delivery: Delivery) {
    deliveries.append(delivery)
    count += 1
    revisionCount += delivery.revisionCount
  }

  /// Combines the events if the client is behind, before any part of the first is sent.
  ///
  /// - Parameters:
  ///   - isBetweenRevisions: Returns whether a watch has no part of a revision or buffered events.
  ///   - isHistory: Returns whether a revision already existed when a watch asked for it.
  ///   - budget: The budget to charge.
  mutating func combineIfBehind(
    where isBetweenRevisions: (UInt32) -> Bool,
    isHistory: (Revision, UInt32) -> Bool,
    _ budget: inout WorkBudget
  ) {
    guard combinedCount == 0, let first else { return }
    // The first event doesn't count, because it shows only how many writes committed together.
    if revisionCount - first.revisionCount > Self.maxWaitingRevisionCount {
      combine(isBetweenRevisions, &budget)
      combinedCount = Int32(deliveries.count)
    } else if case .events(let events, let watches) = first, events[0].revisionCount > 1,
      watches.allSatisfy({ isHistory(events[0].firstRevision, $0) })
    {
      combinedCount = 1
    }
  }

  @discardableResult
  mutating func popFirst() -> Delivery? {
    guard let delivery = deliveries.popFirst() else { return nil }
    combinedCount = max(combinedCount - 1, 0)
    revisionCount -= delivery.revisionCount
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

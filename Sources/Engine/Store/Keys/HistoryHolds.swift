import RoostBase
import RoostWire

/// The revisions that must stay readable while clients fetch the deferred results of their writes.
///
/// A transaction defers a result that is too large for its reply, and the client then reads it from
/// the history (see ``CompleteResults``). A *hold* keeps that history for a limited time.
///
/// A hold outlasts explicit compaction and the retention time. It also raises the history's size
/// limit by what its transaction added, so that a deletion of any size can return its entries. It
/// ends early if later writes exceed even that limit.
///
/// A revision that adds at least ``StateLimits/largeRevisionBytes`` to the history is *large*.
/// Watchers read it from the history, so it gets a hold too. That hold only raises the size limit,
/// so an explicit compaction can still free a full disk immediately.
struct HistoryHolds: Sendable {
  /// The revision of a hold that only raises the size limit.
  static let noRevision = Revision(.max)
  private static let second: UInt64 = 1_000_000_000

  private struct Hold: Sendable {
    var revision: Revision
    /// The size of the largest revision in the hold.
    var byteCount: UInt64
    /// The total size of its large revisions.
    var largeByteCount: UInt64
    /// The cluster time at which the hold ends, rounded up to a second so that holds can be merged.
    let deadline: ClusterTime
  }

  /// The holds in order of their deadlines.
  private var holds: [Hold] = []

  init() {}

  var isEmpty: Bool { holds.isEmpty }
  var nextDeadline: ClusterTime? { holds.first?.deadline }
  /// The oldest revision that is held, or `nil` if there are no holds.
  var oldestRevision: Revision? { holds.lazy.map(\.revision).min() }
  /// The number of bytes by which the history may exceed its limit.
  var extraByteCount: UInt64 { holds.reduce(0) { max($0, $1.byteCount) } }
  /// The total size of the large revisions that are held, up to twice the largest one.
  ///
  /// Without that bound, loading and deleting a few MB in a loop would fill the whole quota.
  var largeRevisionByteCount: UInt64 {
    let total = holds.reduce(0) { $1.largeByteCount.addingSaturating($0) }
    return min(total, extraByteCount.addingSaturating(extraByteCount))
  }

  /// Holds `revision` for a transaction that added `byteCount` bytes to the history.
  mutating func add(revision: Revision, byteCount: UInt64, isLarge: Bool, now: ClusterTime) {
    let duration = (StateLimits.historyHoldSeconds + 1) * Self.second
    let startOfSecond = ClusterTime(now.rawValue - now.rawValue % Self.second)
    let deadline = startOfSecond.adding(nanoseconds: duration)
    var hold = Hold(
      revision: revision,
      byteCount: byteCount,
      largeByteCount: isLarge ? byteCount : 0,
      deadline: deadline
    )
    if let last = holds.last, last.deadline == deadline {
      hold.revision = min(revision, last.revision)
      hold.byteCount = max(byteCount, last.byteCount)
      hold.largeByteCount = hold.largeByteCount.addingSaturating(last.largeByteCount)
      holds.removeLast()
    }
    holds.append(hold)
  }

  mutating func removeExpired(now: ClusterTime) { holds.removeAll { $0.deadline <= now } }

  /// Ends the holds on revisions before `revision`.
  mutating func release(before revision: Revision) { holds.removeAll { $0.revision < revision } }
}

/// The snapshot format: a 1-byte count, and each hold's revision, sizes, and deadline (8 each).
extension HistoryHolds: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    self.init()
    let count = try input.read(UInt8.self)
    guard count <= 2 * StateLimits.historyHoldSeconds else { throw .invalid("history hold count") }
    for _ in 0..<count {
      holds.append(
        Hold(
          revision: try Revision(decoding: &input),
          byteCount: try input.read(),
          largeByteCount: try input.read(),
          deadline: try ClusterTime(decoding: &input)
        )
      )
    }
  }

  func encode(into output: inout [UInt8]) {
    output.append(UInt8(holds.count))
    for hold in holds {
      hold.revision.encode(into: &output)
      output.append(littleEndian: hold.byteCount)
      output.append(littleEndian: hold.largeByteCount)
      hold.deadline.encode(into: &output)
    }
  }
}

extension ReplicatedState {
  /// Whether a hold keeps compaction from discarding the oldest change.
  var isOldestChangeHeld: Bool {
    guard !keyspace.holds.isEmpty, let held = keyspace.holds.oldestRevision,
      keyspace.changes.count > 0
    else { return false }
    return keyspace.changes.revisionAndTime(of: keyspace.changes.firstPosition).revision > held
      && keyspace.historyBytes <= historyByteLimit.addingSaturating(keyspace.holds.extraByteCount)
  }
}

import RoostBase
import RoostStore
import RoostWire

/// The corrupt evicted values that need a copy from another member.
///
/// Values stay in the queue until they are resolved. Batches rotate through them, so a value that
/// no member has doesn't starve the others. Values that a client is waiting for go first.
struct RepairQueue: Sendable {
  /// How long a client waits for a repair before it gets an error.
  static let timeout = Duration.seconds(3)

  /// The time of the current turn.
  var now = Instant(nanoseconds: 0)
  /// Whether this node has no leader, and so may be cut off from its peers.
  var isLeaderless = false { didSet { if isLeaderless { leaderlessAt = now } } }
  private var leaderlessAt = Instant(nanoseconds: 0)
  /// The value that the current log entry needs, if any.
  private(set) var blockingValue: ValueID?
  private var values: Set<ValueID> = []
  private var byteCount = 0
  /// The time at which a client or entry first needed each value.
  private var awaitedSince: [ValueID: Instant] = [:]
  /// The rotation of all values, which may include resolved ones.
  private var all = FIFOQueue<ValueID>()
  /// The rotation of awaited values, which may include resolved and timed out ones.
  private var awaited = FIFOQueue<ValueID>()

  var isEmpty: Bool { values.isEmpty }
  var count: Int { values.count }

  func contains(_ value: ValueID) -> Bool { values.contains(value) }

  /// Adds a value and returns whether it is new.
  ///
  /// A full queue accepts only awaited values. The next snapshot finds the others again.
  mutating func add(_ value: ValueID, isAwaited: Bool) -> Bool {
    if isAwaited, awaitedSince[value] == nil {
      awaitedSince[value] = now
      awaited.append(value)
    }
    guard isAwaited || byteCount < CorruptValueSet.byteLimit, values.insert(value).inserted else {
      return false
    }
    byteCount += CorruptValueSet.cost(of: value)
    all.append(value)
    return true
  }

  /// Blocks the log until a value in the queue is resolved.
  mutating func blockEntry(on value: ValueID) { blockingValue = value }

  /// Removes a value that was repaired or is no longer needed.
  mutating func resolve(_ value: ValueID) {
    guard values.remove(value) != nil else { return }
    byteCount -= CorruptValueSet.cost(of: value)
    awaitedSince[value] = nil
    if blockingValue == value { blockingValue = nil }
    if values.isEmpty { removeAll() }
  }

  mutating func removeAll() {
    var empty = RepairQueue()
    empty.now = now
    self = empty
  }

  /// Returns the error for a client that needs the value, or `nil` if it should keep waiting.
  func error(for value: ValueID) -> ErrorCode? {
    guard let start = awaitedSince[value], now >= start.advanced(by: Self.timeout) else {
      return nil
    }
    if isLeaderless { return .noQuorum }
    return now >= leaderlessAt.advanced(by: Self.timeout) ? .valueCorrupt : nil
  }

  func status(of value: ValueID) -> ValueRepairStatus {
    guard contains(value) else { return .resolved }
    return error(for: value) == .valueCorrupt ? .lost : .pending
  }

  /// Returns the next values to request, which fit in one message.
  mutating func nextBatch(awaitedOnly: Bool) -> [ValueID] {
    var batch = blockingValue.map { [$0] } ?? []
    var members = Set(batch)
    var byteCount = blockingValue?.valueByteCount ?? 0
    for isAwaited in awaitedOnly ? [true] : [true, false] {
      let count = isAwaited ? awaited.count : all.count
      for _ in 0..<min(count, 4 * ValueRepairMessage.maxValueCount)
      where batch.count < ValueRepairMessage.maxValueCount
        && byteCount < ValueRepairMessage.targetByteCount
      {
        guard let value = isAwaited ? awaited.popFirst() : all.popFirst(), contains(value) else {
          continue
        }
        if !isAwaited {
          all.append(value)
        } else if error(for: value) != .valueCorrupt {
          awaited.append(value)
        }
        guard members.insert(value).inserted else { continue }
        batch.append(value)
        byteCount += value.key.count + value.valueByteCount
      }
    }
    return batch
  }
}

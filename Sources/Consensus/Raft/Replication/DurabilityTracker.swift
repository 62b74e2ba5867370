import RoostBase

/// Tracks in-flight writes and how much of the Raft state is durable.
///
/// Equality ignores absolute ticket values, so it doesn't depend on the number of completed writes.
struct DurabilityTracker: Sendable {
  /// The last index up to which the log on disk matches the log in memory.
  private(set) var durableIndex: LogIndex
  private var lastTicketValue: UInt64 = 0
  /// The in-flight writes in ticket order, of which there are normally only a few.
  private var pendingWrites: [InFlightWrite] = []

  private struct InFlightWrite: Hashable, Sendable {
    let ticket: UInt64
    /// The durable index once this write completes.
    var lastIndex: LogIndex
    var storesHardState = false
  }

  init(durableIndex: LogIndex) { self.durableIndex = durableIndex }

  /// Whether the current term and vote are durable.
  var isHardStateDurable: Bool { !pendingWrites.contains { $0.storesHardState } }

  /// Whether all writes have completed.
  var isIdle: Bool { pendingWrites.isEmpty }

  var newestTicket: WriteTicket { WriteTicket(lastTicketValue) }

  mutating func beginWrite() -> WriteTicket {
    lastTicketValue += 1
    pendingWrites.append(
      InFlightWrite(
        ticket: lastTicketValue,
        lastIndex: pendingWrites.last?.lastIndex ?? durableIndex
      )
    )
    return newestTicket
  }

  mutating func didStage(through index: LogIndex) {
    pendingWrites[pendingWrites.count - 1].lastIndex = index
  }

  mutating func didStageHardState() {
    pendingWrites[pendingWrites.count - 1].storesHardState = true
  }

  /// Records a truncation so that earlier writes can't mark entries at or after `index` as durable.
  ///
  /// Those indexes may be reused, even by identical entries, and must then be written again.
  mutating func didTruncate(from index: LogIndex) {
    durableIndex = min(durableIndex, index.previous)
    for position in pendingWrites.indices {
      pendingWrites[position].lastIndex = min(pendingWrites[position].lastIndex, index.previous)
    }
  }

  /// Records that the latest write resets the log to start after `index`.
  mutating func didRestart(after index: LogIndex) {
    didTruncate(from: LogIndex(1))
    didStage(through: index)
  }

  mutating func complete(through ticket: WriteTicket) {
    precondition(ticket.rawValue <= lastTicketValue, "write ticket \(ticket) was never issued")
    while let first = pendingWrites.first, first.ticket <= ticket.rawValue {
      durableIndex = first.lastIndex
      pendingWrites.removeFirst()
    }
  }
}

extension DurabilityTracker: Hashable {
  static func == (left: DurabilityTracker, right: DurabilityTracker) -> Bool {
    guard left.durableIndex == right.durableIndex,
      left.pendingWrites.count == right.pendingWrites.count
    else { return false }
    return zip(left.pendingWrites, right.pendingWrites).allSatisfy { leftWrite, rightWrite in
      leftWrite.lastIndex == rightWrite.lastIndex
        && leftWrite.storesHardState == rightWrite.storesHardState
        && left.lastTicketValue - leftWrite.ticket == right.lastTicketValue - rightWrite.ticket
    }
  }

  func hash(into hasher: inout Hasher) {
    hasher.combine(durableIndex)
    for write in pendingWrites {
      hasher.combine(lastTicketValue - write.ticket)
      hasher.combine(write.lastIndex)
      hasher.combine(write.storesHardState)
    }
  }
}

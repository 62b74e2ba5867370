import RoostBase

/// Which writes are under way, and what is on the disk for sure.
///
/// Two ledgers are equal that differ only by how many writes came before: tickets are names.
struct DurabilityTracker: Sendable {
  /// The entries up to here are on the disk, and are the ones in memory.
  private(set) var durableIndex: LogIndex
  private var newest: UInt64 = 0
  /// In the order of their tickets; few.
  private var pendingWrites: [InFlightWrite] = []

  private struct InFlightWrite: Hashable, Sendable {
    let ticket: UInt64
    /// Once it is on the disk, so is the log up to here.
    var lastIndex: LogIndex
    var storesHardState = false
  }

  init(durableIndex: LogIndex) { self.durableIndex = durableIndex }

  /// The term and vote in memory are on the disk.
  var isHardStateDurable: Bool { !pendingWrites.contains { $0.storesHardState } }

  /// All that was to be written is on the disk.
  var isIdle: Bool { pendingWrites.isEmpty }

  var newestTicket: WriteTicket { WriteTicket(newest) }

  mutating func open() -> WriteTicket {
    newest += 1
    pendingWrites.append(
      InFlightWrite(ticket: newest, lastIndex: pendingWrites.last?.lastIndex ?? durableIndex)
    )
    return newestTicket
  }

  mutating func didStage(through index: LogIndex) {
    pendingWrites[pendingWrites.count - 1].lastIndex = index
  }

  mutating func didStageHardState() {
    pendingWrites[pendingWrites.count - 1].storesHardState = true
  }

  /// What was cut off is not on the disk, whichever earlier write completes: the same index may be
  /// filled again, even by an equal entry.
  mutating func didTruncate(from index: LogIndex) {
    durableIndex = min(durableIndex, index.previous)
    for position in pendingWrites.indices {
      pendingWrites[position].lastIndex = min(pendingWrites[position].lastIndex, index.previous)
    }
  }

  /// The log begins anew behind `index`, once the newest write is on the disk.
  mutating func didRestart(after index: LogIndex) {
    didTruncate(from: LogIndex(1))
    didStage(through: index)
  }

  mutating func complete(through ticket: WriteTicket) {
    precondition(ticket.rawValue <= newest, "only what was asked for can be on the disk")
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
    return zip(left.pendingWrites, right.pendingWrites).allSatisfy { one, other in
      one.lastIndex == other.lastIndex && one.storesHardState == other.storesHardState
        && left.newest - one.ticket == right.newest - other.ticket
    }
  }

  func hash(into hasher: inout Hasher) {
    hasher.combine(durableIndex)
    for write in pendingWrites {
      hasher.combine(newest - write.ticket)
      hasher.combine(write.lastIndex)
      hasher.combine(write.storesHardState)
    }
  }
}

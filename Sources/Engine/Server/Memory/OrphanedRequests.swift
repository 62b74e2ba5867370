import RoostBase

/// The charges for requests that are still in flight although their connections have closed.
///
/// If closing a connection cleared its charge, a client could exceed every limit by reconnecting.
struct OrphanedRequests: Sendable {
  /// The time for which orphaned writes may wait for a commit, however large they are.
  ///
  /// Some of them clean up after their clients, so they get as long as a frontend's other writes.
  private static let timeout = Duration.seconds(10)

  private var chargesByConnection: [ConnectionID: MemoryCharge] = [:]
  private(set) var byteCount = 0
  /// The commit index, and the time since which the requests have been over their limit at it.
  private var backlog: (commitIndex: LogIndex, since: Instant)?

  var charges: [MemoryCharge] { Array(chargesByConnection.values) }

  func charge(of id: ConnectionID) -> MemoryCharge? { chargesByConnection[id] }

  /// Replaces a closed connection's charge, or removes it if it has no buffers.
  mutating func setCharge(_ charge: MemoryCharge, of id: ConnectionID) {
    byteCount += charge.bufferByteCount - (chargesByConnection[id]?.bufferByteCount ?? 0)
    chargesByConnection[id] = charge.bufferByteCount == 0 ? nil : charge
    // A dictionary keeps its capacity, which nobody would be charged for.
    if chargesByConnection.isEmpty { chargesByConnection = [:] }
  }

  /// Returns whether the requests have exceeded `limit` for too long while nothing was committed.
  mutating func checkForStall(over limit: Int, commitIndex: LogIndex, now: Instant) -> Bool {
    guard byteCount > limit else {
      backlog = nil
      return false
    }
    guard let backlog, backlog.commitIndex == commitIndex else {
      backlog = (commitIndex, now)
      return false
    }
    return now >= backlog.since.advanced(by: Self.timeout)
  }
}

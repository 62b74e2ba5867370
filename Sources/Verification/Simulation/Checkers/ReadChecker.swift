import RoostBase

/// Checks that each linearizable read on a connection reflects the entries committed before it.
///
/// Another node's late rejection makes a client repeat a read that is still pending here. The node
/// may answer the attempts in any order, so the first one's bound applies until all are done.
struct ReadChecker {
  private struct PendingRead {
    let minIndex: LogIndex
    var attemptCount = 0
  }

  private var pendingReads: [UInt64: PendingRead] = [:]

  mutating func didReceive(_ correlationID: UInt64, commitIndex: LogIndex) {
    pendingReads[correlationID, default: PendingRead(minIndex: commitIndex)].attemptCount += 1
  }

  /// Records a response, and returns a violation if it serves a read from an outdated state.
  mutating func didAnswer(_ correlationID: UInt64, isSuccess: Bool, applied: LogIndex) -> String? {
    guard var read = pendingReads[correlationID] else { return nil }
    read.attemptCount -= 1
    pendingReads[correlationID] = read.attemptCount > 0 ? read : nil
    guard isSuccess, applied < read.minIndex else { return nil }
    return "served a read at applied index \(applied), "
      + "but index \(read.minIndex) was committed before the request"
  }
}

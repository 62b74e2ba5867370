import RoostBase
import RoostRaft
import RoostStore

/// How fast writes come in while memory is full: values leave it for the file of a snapshot, which takes longer than to write them.
///
/// Without this a system that ends whoever takes too much memory would end one node after the other while much is written.
extension Replica {
  /// Where writes begin to slow down, and where they should not get.
  ///
  /// What stayed when values last left memory is no reason to slow down: it will stay again.
  private var slowRange: Range<Int> {
    let growth = max(memory.byteCount / 2, memory.leastGrowth)
    let (start, isOver) = max(memory.byteCount, plan.leftByteCount)
      .addingReportingOverflow(growth)
    return isOver ? Int.max..<Int.max : start..<start + min(growth, Int.max - start)
  }

  /// Whether this node takes no more entries for as long as values leave its memory.
  var awaitsMemory: Bool {
    (plan.isSaving || plan.leavesTo != nil) && state.memoryByteCount > slowRange.upperBound
  }

  /// As a leader that has proposed so much, rests before the next proposal if memory is full: the fuller, the longer.
  mutating func slowDown(after byteCount: Int, now: Instant) {
    let range = slowRange
    guard state.memoryByteCount > range.lowerBound else { return }
    let left = max(range.upperBound - state.memoryByteCount, 0)
    let byteRate = max(left / 2, Self.leastByteRate)
    plan.restsUntil = now.advanced(by: .nanoseconds(byteCount * 1_000_000_000 / byteRate))
  }

  /// However full memory is, so many bytes are proposed a second: it may be full of what can't leave it.
  private static let leastByteRate = 1 << 20
}

/// A start reads the keys of a snapshot without their values. These come into memory while the node runs already.
extension Replica {
  /// The snapshots in whose files values lie, the oldest first.
  var filesInUse: [LogIndex] { state.snapshotsInUse.sorted().map { LogIndex($0) } }

  /// Asks for more of them, if there is room for all.
  ///
  /// The log comes first: until an entry of this term is applied, clients wait for older ones.
  mutating func takeValuesBack(into effects: inout ReplicaEffects) {
    guard let snapshot = plan.comeBackFrom.first, !plan.isSearching,
      consensus.mark(at: applied)?.position.term == consensus.term
    else { return }
    guard state.memoryByteCount + Int(clamping: state.storedByteCount) <= memory.byteCount else {
      plan.comeBackFrom = []
      return
    }
    plan.isSearching = true
    effects.enqueue(.findValues(SoughtValues(snapshot: snapshot, comeBack: true)))
  }

  /// Takes in values that lie in a snapshot's file.
  mutating func didFindAgain(_ found: LeftValues?, of snapshot: LogIndex) {
    guard plan.comeBackFrom.first == snapshot else { return }
    if let found { state.takeBack(found.values, from: snapshot) }
    if found?.isLast ?? true { plan.comeBackFrom.removeFirst() }
  }
}

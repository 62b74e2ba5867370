import RoostBase
import RoostRaft
package import RoostStore

extension Replica {
  /// The limits that control value eviction and write throttling.
  package var memory: MemoryLimits {
    get { evictor.limits }
    set { evictor.limits = newValue }
  }

  /// Whether this node must stop accepting entries until eviction frees memory.
  var isWaitingForMemory: Bool {
    (snapshotScheduler.isSaving || evictor.isMovingValues)
      && throttle.isOverHardLimit(memoryUsed: state.memoryByteCount, limits: memory)
  }

  /// Runs one step of defragmentation, eviction, and reloading.
  mutating func advanceEviction(into effects: inout ReplicaEffects) {
    if evictor.defragment(&state) {
      effects.hasFreedMemory = true
      throttle.resetBaseline(to: state.memoryByteCount)
    }
    if let scan = evictor.nextEvictionScan() { effects.enqueue(.findValues(scan)) }
    // Finish replaying the log before reloading values into memory. Replay is more urgent, because
    // clients can't be served until an entry from the current term is applied.
    guard evictor.isReadyToReload,
      consensus.snapshotMetadata(at: applied)?.position.term == consensus.term
    else { return }
    let total = state.memoryByteCount + Int(clamping: state.evictedByteCount)
    if let scan = evictor.nextReloadScan(totalByteCount: total) {
      effects.enqueue(.findValues(scan))
    }
  }
}

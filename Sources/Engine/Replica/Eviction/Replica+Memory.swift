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
      && throttle.isOverHardLimit(memoryUsed: criticalMemoryLoad, limits: memory)
  }

  /// Whether the next entry must wait for the eviction in progress to free memory.
  var isApplyingPausedForMemory: Bool {
    (snapshotScheduler.isSaving || evictor.isMovingValues) && applier.currentEntry == nil
      && state.memoryByteCount > memory.maxByteCount
  }

  /// The memory use that drives eviction and throttling.
  ///
  /// This is the size of the state or, if the whole process is short of memory, more than any limit.
  var memoryLoad: Int { memoryPressure == .normal ? state.memoryByteCount : .max / 2 }

  /// The memory use that makes a node pause replication and save a snapshot out of turn.
  ///
  /// Identical nodes come under pressure together, so a milder pressure must not stall a majority.
  var criticalMemoryLoad: Int { memoryPressure == .exhausted ? memoryLoad : state.memoryByteCount }

  /// Whether values must be evicted right away, because writes are being throttled.
  var isEvictionUrgent: Bool { throttle.isThrottling(memoryUsed: memoryLoad, limits: memory) }

  /// Adopts the limits and the capacity that follow from the process's memory limit.
  package mutating func adopt(_ budget: MemoryBudget) {
    memory = budget.limits
    capacity.memoryByteCount = budget.quota
    proposals.limitEntryWork(to: max(memory.maxHeadroom, memory.minHeadroom) / 2)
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
    guard evictor.isReadyToReload, memoryPressure == .normal,
      consensus.snapshotMetadata(at: applied)?.position.term == consensus.term
    else { return }
    let total = state.memoryByteCount + Int(clamping: state.evictedByteCount)
    if let scan = evictor.nextReloadScan(totalByteCount: total) {
      effects.enqueue(.findValues(scan))
    }
  }
}

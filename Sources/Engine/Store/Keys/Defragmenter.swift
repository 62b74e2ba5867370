package import RoostBase

/// Returns the memory of freed records to the system, so that memory use follows the stored data.
///
/// A few surviving records can keep a mostly empty segment allocated. Once a quarter of the memory
/// is unused, the defragmenter retires such segments and moves their records in short steps: first
/// the superseded versions in the history, and then the live keys. It changes nothing that is
/// replicated, and it waits while a copy of the state exists, which would retain the old records.
package struct Defragmenter: Sendable {
  private enum Phase {
    case idle
    case movingHistory(from: UInt64)
    case movingKeys(from: [UInt8])
  }

  /// The growth of the unused memory that justifies another pass.
  package var minUnusedByteCount = 8 << 20
  /// The number of changes or keys to visit in a step, which takes well under a millisecond.
  package var stepCount = 500
  /// Whether the last step did any work, in which case the caller should take another soon.
  package private(set) var hasWork = false
  private var phase = Phase.idle
  private var lastStepTime = Instant(nanoseconds: 0)
  /// The least unused memory since the last pass, which that pass couldn't free.
  private var baselineByteCount = 0
  /// The state's largest footprint since the current pass began.
  private var peakFootprint: UInt64 = 0

  package init() {}

  /// Takes a step, unless it already took one at this time or `state` is busy with an entry.
  package mutating func step(on state: inout ReplicatedState, isBusy: Bool, now: Instant) {
    guard now > lastStepTime else { return }
    (lastStepTime, hasWork) = (now, false)
    peakFootprint = max(peakFootprint, state.footprint)
    guard !isBusy, let allocator = state.keyspace.tree.exclusiveAllocator() else { return }
    guard !allocator.reclaimReleasedRecords() else { return hasWork = true }
    switch phase {
    case .idle:
      let unused = allocator.unusedByteCount
      baselineByteCount = min(baselineByteCount, unused)
      guard unused > max(allocator.byteCount / 4, baselineByteCount + minUnusedByteCount) else {
        return
      }
      peakFootprint = state.footprint
      if allocator.beginDefragmentation() { phase = .movingHistory(from: 0) }
    case .movingHistory(let position):
      let next = state.keyspace.relocateHistory(from: position, count: stepCount, in: allocator)
      phase = next.map { .movingHistory(from: $0) } ?? .movingKeys(from: [])
    case .movingKeys(let key):
      let next = state.keyspace.relocateKeys(from: key, count: stepCount, in: allocator)
      phase = next.map { .movingKeys(from: $0) } ?? .idle
    }
    guard case .idle = phase else { return hasWork = true }
    allocator.endDefragmentation()
    // Another pass can free the memory of the history that expired during this one.
    let expiredByteCount = Int(peakFootprint - state.footprint)
    baselineByteCount = max(allocator.unusedByteCount - expiredByteCount, 0)
  }

  /// Abandons the current pass, because the state has been replaced.
  package mutating func reset() { (phase, baselineByteCount, hasWork) = (.idle, 0, false) }
}

extension MVCCStore {
  /// Moves the records that `count` changes superseded out of retired segments.
  ///
  /// Returns the position to resume from, or `nil` if no changes remain.
  fileprivate mutating func relocateHistory(
    from position: UInt64,
    count: Int,
    in allocator: RecordAllocator
  ) -> UInt64? {
    let start = max(position, changes.firstPosition)
    let end = min(start + UInt64(count), changes.nextPosition)
    for position in start..<end {
      guard let old = changes[position].previous, allocator.isInRetiredSegment(old) else {
        continue
      }
      changes.replacePrevious(at: position, with: allocator.relocate(old))
    }
    return end < changes.nextPosition ? end : nil
  }

  /// Moves the live records among `count` keys out of retired segments.
  ///
  /// Returns the key to resume from, or `nil` if no keys remain.
  fileprivate mutating func relocateKeys(
    from start: [UInt8],
    count: Int,
    in allocator: RecordAllocator
  ) -> [UInt8]? {
    var keys: [[UInt8]] = []
    var (remainingCount, nextKey): (Int, [UInt8]?) = (count, nil)
    tree.visit(from: start.span, to: nil) { record in
      guard remainingCount > 0 else {
        nextKey = record.key
        return false
      }
      remainingCount -= 1
      if allocator.isInRetiredSegment(record) { keys.append(record.key) }
      return true
    }
    for key in keys {
      guard let slot = unsafe tree.pointerToLiveRecord(key.span) else { continue }
      // SAFETY: The tree hasn't been modified since it returned the pointer.
      let record = unsafe allocator.relocate(slot.pointee)
      unsafe slot.pointee = record
      if record.position >= changes.firstPosition {
        changes.replaceRecord(at: record.position, with: record)
      }
    }
    return nextKey
  }
}

package import RoostBase

/// Returns the memory of freed records to the system, so that memory use follows the stored data.
///
/// A few surviving records can keep a mostly empty segment allocated. Once a quarter of a tree's
/// memory is unused, the defragmenter retires such segments and moves their records in short steps:
/// first any superseded versions in the history, and then the live records. It changes nothing that
/// is replicated, and it waits while a copy of the state exists, which would retain the old
/// records.
package struct Defragmenter: Sendable {
  /// A tree whose records have sizes that clients choose.
  fileprivate enum Tree: Int, CaseIterable {
    case keys, attachments, replies, lockNames
  }

  private enum Phase: Equatable {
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
  /// The tree of the current or last pass.
  private var tree = Tree.keys
  private var lastStepTime = Instant(nanoseconds: 0)
  /// For each tree, the unused memory that its last pass couldn't free, or any lower amount seen
  /// since.
  ///
  /// Another pass begins only when the unused memory has grown well beyond this.
  private var baselineByteCounts = InlineArray<4, Int>(repeating: 0)
  /// The state's largest footprint since the current pass began.
  private var peakFootprint: UInt64 = 0

  package init() {}

  /// Takes a step, unless it already took one at this time or `state` is busy with an entry.
  package mutating func step(on state: inout ReplicatedState, isBusy: Bool, now: Instant) {
    guard now > lastStepTime else { return }
    lastStepTime = now
    hasWork = false
    peakFootprint = max(peakFootprint, state.footprint)
    guard !isBusy else { return }
    if phase != .idle { advance(on: &state) }
    for candidate in Tree.allCases where phase == .idle && !hasWork {
      tree = candidate
      advance(on: &state)
    }
  }

  /// Abandons the current pass, because the state has been replaced.
  package mutating func reset() {
    phase = .idle
    baselineByteCounts = InlineArray(repeating: 0)
    hasWork = false
  }

  /// Continues the pass over ``tree``, or begins one if it is worthwhile.
  private mutating func advance(on state: inout ReplicatedState) {
    guard let allocator = state[tree].exclusiveAllocator() else { return }
    guard !allocator.reclaimReleasedRecords() else {
      hasWork = true
      return
    }
    switch phase {
    case .idle:
      let unused = allocator.unusedByteCount
      let baseline = min(baselineByteCounts[tree.rawValue], unused)
      baselineByteCounts[tree.rawValue] = baseline
      guard unused > max(allocator.byteCount / 4, baseline + minUnusedByteCount) else { return }
      peakFootprint = state.footprint
      guard allocator.beginDefragmentation() else { break }
      phase = tree == .keys ? .movingHistory(from: 0) : .movingKeys(from: [])
    case .movingHistory(let position):
      let next = state.keyspace.relocateHistory(from: position, count: stepCount, in: allocator)
      phase = next.map { .movingHistory(from: $0) } ?? .movingKeys(from: [])
    case .movingKeys(let key):
      let (moved, next) = state[tree].relocate(from: key, count: stepCount, in: allocator)
      for record in moved
      where tree == .keys && record.position >= state.keyspace.changes.firstPosition {
        state.keyspace.changes.replaceRecord(at: record.position, with: record)
      }
      phase = next.map { .movingKeys(from: $0) } ?? .idle
    }
    guard case .idle = phase else {
      hasWork = true
      return
    }
    allocator.endDefragmentation()
    // History that expired during this pass left unused memory that another pass can free, so leave
    // that amount out of the baseline.
    let expiredByteCount = Int(peakFootprint - state.footprint)
    baselineByteCounts[tree.rawValue] = max(allocator.unusedByteCount - expiredByteCount, 0)
  }
}

extension ReplicatedState {
  /// Accesses a tree in place, because a copy would share its allocator.
  fileprivate subscript(tree: Defragmenter.Tree) -> RecordTree {
    get {
      switch tree {
      case .keys: keyspace.tree
      case .attachments: keyspace.attachments
      case .replies: replyCache.replies
      case .lockNames: locks.names
      }
    }
    _modify {
      switch tree {
      case .keys: yield &keyspace.tree
      case .attachments: yield &keyspace.attachments
      case .replies: yield &replyCache.replies
      case .lockNames: yield &locks.names
      }
    }
  }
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
}

extension RecordTree {
  /// Moves the live records among `count` keys out of retired segments.
  ///
  /// Returns the new records, and the key to resume from or `nil` if no keys remain.
  fileprivate mutating func relocate(
    from start: [UInt8],
    count: Int,
    in allocator: RecordAllocator
  ) -> (moved: [KeyRecord], nextKey: [UInt8]?) {
    var keys = [[UInt8]]()
    var moved = [KeyRecord]()
    var remainingCount = count
    var nextKey: [UInt8]?
    visit(from: start.span, to: nil) { record in
      guard remainingCount > 0 else {
        nextKey = record.key
        return false
      }
      remainingCount -= 1
      if allocator.isInRetiredSegment(record) { keys.append(record.key) }
      return true
    }
    for key in keys {
      guard let slot = unsafe pointerToLiveRecord(key.span) else { continue }
      // SAFETY: The tree hasn't been modified since it returned the pointer.
      let record = unsafe allocator.relocate(slot.pointee)
      unsafe slot.pointee = record
      moved.append(record)
    }
    return (moved, nextKey)
  }
}

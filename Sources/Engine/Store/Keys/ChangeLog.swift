import RoostBase
import RoostWire

/// A change to one key, retained for historical reads and watches.
struct KeyChange: Sendable {
  /// The cluster time of the change.
  let time: ClusterTime
  /// The new version of the key, or a tombstone for a deletion.
  fileprivate(set) var record: KeyRecord { didSet { isRemoval = record.isTombstone } }
  /// The previous version or tombstone, or `nil` if the key had neither.
  fileprivate(set) var previous: KeyRecord?
  /// The record's revision, duplicated here to avoid a cache miss.
  let revision: Revision
  /// The key and value size of ``previous``, cached so that compaction doesn't have to load it.
  let previousByteCount: UInt32
  /// The header size of ``previous``, cached for the same reason.
  let previousHeaderByteCount: UInt8
  /// Whether ``previous`` exists and isn't a tombstone.
  let replacesLiveRecord: Bool
  /// Whether ``record`` is a tombstone.
  private(set) var isRemoval: Bool
  /// Whether the tree or a later change owns ``record``, tracked only while restoring a snapshot.
  fileprivate(set) var isOwned = false
  /// The number of earlier changes in this key's version chain.
  fileprivate(set) var depth: UInt32 = 0
  /// A skip pointer to an earlier change of this key, or 0 if there is none.
  ///
  /// The pointer is stored as the number of positions to go back.
  fileprivate(set) var jump: UInt32 = 0

  @inline(__always)
  init(time: ClusterTime, record: KeyRecord, previous: KeyRecord?) {
    self.time = time
    self.record = record
    self.previous = previous
    revision = record.modified
    isRemoval = record.isTombstone
    previousByteCount = UInt32(previous?.byteCount ?? 0)
    previousHeaderByteCount = UInt8(previous?.headerByteCount ?? 0)
    replacesLiveRecord = previous?.isTombstone == false
  }
}

/// The ordered log of retained key changes, indexed by increasing position.
///
/// Each key's versions form a chain: a record stores the position of its change, which points to
/// the previous record. An overwritten record is owned by the change that replaced it, and
/// compaction removes changes from the front. Each change also has a skip pointer, so finding one
/// of a key's n versions takes O(log n) steps.
///
/// Changes are stored in groups of chunks, which copies of the log share.
struct ChangeLog: Sendable {
  /// The work to visit a change without loading its record.
  static var skipCost: Int { 8 }
  private static var chunkBits: UInt64 { 9 }
  private static var chunkMask: UInt64 { 511 }
  private static var groupBits: UInt64 { 15 }
  private static var groupMask: Int { 63 }

  /// The changes, in groups of 64 chunks with 512 changes per chunk.
  ///
  /// Chunks before the one containing `firstPosition` have been emptied. Of the others, only the
  /// last can be partially filled.
  private var groups: [[[KeyChange]]] = []
  /// The log's initial position, from which group and chunk indices are computed.
  private let origin: UInt64
  private var droppedGroupCount = 0
  /// The position of the oldest retained change.
  private(set) var firstPosition: UInt64
  /// The position that the next appended change will have.
  private(set) var nextPosition: UInt64

  init(startingAt position: UInt64 = 0) {
    origin = position
    firstPosition = position
    nextPosition = position
  }

  var count: Int { Int(nextPosition - firstPosition) }

  subscript(position: UInt64) -> KeyChange {
    precondition(position >= firstPosition && position < nextPosition, "position out of range")
    return groups[group(of: position)][chunk(of: position)][offset(of: position)]
  }

  /// Calls `body` with a pointer to a change, avoiding reference counting.
  @inline(__always)
  private func withPointer<Result>(
    at position: UInt64,
    _ body: (UnsafePointer<KeyChange>) -> Result
  ) -> Result {
    precondition(position >= firstPosition && position < nextPosition, "position out of range")
    let group = group(of: position)
    let chunk = chunk(of: position)
    let index = offset(of: position)
    // SAFETY: A retained position maps to valid indices, and the log isn't mutated during the call.
    return unsafe groups.withUnsafeBufferPointer { groups in
      unsafe groups[group].withUnsafeBufferPointer { chunks in
        unsafe chunks[chunk].withUnsafeBufferPointer { changes in
          guard let start = changes.baseAddress else {
            preconditionFailure("change log chunk is empty")
          }
          return unsafe body(start + index)
        }
      }
    }
  }

  /// Returns the revision and cluster time of a change.
  func revisionAndTime(of position: UInt64) -> (revision: Revision, time: ClusterTime) {
    // SAFETY: The pointer is valid for the duration of the closure.
    unsafe withPointer(at: position) { unsafe ($0.pointee.revision, $0.pointee.time) }
  }

  /// Returns the key that a change affects.
  func key(at position: UInt64) -> [UInt8] {
    // SAFETY: The pointer is valid for the duration of the closure.
    unsafe withPointer(at: position) { unsafe $0.pointee.record.key }
  }

  /// Returns the key's lease IDs before and after a change, using 0 for no lease.
  func leases(around position: UInt64) -> (before: LeaseNumber, after: LeaseNumber) {
    // SAFETY: The pointer is valid for the duration of the closure.
    unsafe withPointer(at: position) {
      unsafe ($0.pointee.previous?.lease ?? .zero, $0.pointee.record.lease)
    }
  }

  /// Returns the number of keys created minus the number deleted in a range from `first` on.
  ///
  /// Stops when the budget runs out, and also returns the first position that it didn't visit.
  /// Overwrites are cheap to skip, because their records aren't loaded.
  func keyCountChange(
    from start: [UInt8],
    to end: [UInt8]?,
    since first: UInt64,
    _ budget: inout WorkBudget
  ) -> (growth: Int, nextPosition: UInt64) {
    var growth = 0
    for position in first..<nextPosition {
      guard !budget.isExhausted else { return (growth, position) }
      budget.charge(bytes: Self.skipCost)
      // SAFETY: The pointer is valid for the duration of the closure.
      let delta = unsafe withPointer(at: position) {
        unsafe ($0.pointee.isRemoval ? 0 : 1) - ($0.pointee.replacesLiveRecord ? 1 : 0)
      }
      guard delta != 0 else { continue }
      let record = self[position].record
      budget.charge(steps: 1)
      budget.charge(bytes: record.keyByteCount / 2)
      guard record.compare(to: start.span) >= 0 else { continue }
      if let end, record.compare(to: end.span) >= 0 { continue }
      growth += delta
    }
    return (growth, nextPosition)
  }

  /// One flag per retained change, set if the log contains a later change to the same key.
  var supersededFlags: [Bool] {
    var flags = [Bool](repeating: false, count: count)
    for position in firstPosition..<nextPosition {
      // SAFETY: Each pointer is valid for the duration of its closure.
      if nextPosition - position > 8 {
        unsafe withPointer(at: position + 8) { unsafe $0.pointee.previous?.prefetch(64) }
      }
      let previousPosition = unsafe withPointer(at: position) {
        unsafe $0.pointee.previous?.position
      }
      if let previousPosition, previousPosition >= firstPosition {
        flags[Int(previousPosition - firstPosition)] = true
      }
    }
    return flags
  }

  mutating func append(_ change: consuming KeyChange) {
    linkToHistory(&change)
    let group = group(of: nextPosition)
    if offset(of: nextPosition) == 0 {
      var chunk: [KeyChange] = []
      chunk.reserveCapacity(1 << Int(Self.chunkBits))
      if group == groups.count { groups.append([]) }
      groups[group].append(chunk)
    }
    groups[group][chunk(of: nextPosition)].append(consume change)
    nextPosition += 1
  }

  /// Replaces a change's record, for example when its transaction writes the key again.
  mutating func replaceRecord(at position: UInt64, with record: KeyRecord) {
    precondition(position >= firstPosition && position < nextPosition, "position out of range")
    groups[group(of: position)][chunk(of: position)][offset(of: position)].record = record
  }

  /// Updates the references to a change's previous record after that record is relocated.
  mutating func replacePrevious(at position: UInt64, with record: KeyRecord) {
    precondition(position >= firstPosition && position < nextPosition, "position out of range")
    let group = group(of: position)
    let chunk = chunk(of: position)
    let index = offset(of: position)
    groups[group][chunk][index].previous = record
    if record.position >= firstPosition { replaceRecord(at: record.position, with: record) }
  }

  /// Removes and returns the newest change.
  mutating func removeLast() -> KeyChange {
    precondition(nextPosition > firstPosition, "change log is empty")
    nextPosition -= 1
    let group = group(of: nextPosition)
    let change = groups[group][chunk(of: nextPosition)].removeLast()
    if offset(of: nextPosition) == 0 {
      groups[group].removeLast()
      if groups[group].isEmpty { groups.removeLast() }
    }
    return change
  }

  /// Prefetches the change at `position`, if it's still retained.
  func prefetch(at position: UInt64) {
    guard position >= firstPosition, position < nextPosition else { return }
    // SAFETY: The escaped pointer is never dereferenced. Prefetching inside the closure would add
    // reference counting, which stalls on outstanding memory accesses.
    let address = unsafe withPointer(at: position) { unsafe UnsafeRawPointer($0) }
    unsafe Prefetch.bytes(at: address, count: MemoryLayout<KeyChange>.size)
  }

  /// Removes and returns the oldest change, freeing its chunk if no changes remain in it.
  mutating func removeFirst() -> KeyChange {
    precondition(nextPosition > firstPosition, "change log is empty")
    let group = group(of: firstPosition)
    let chunk = chunk(of: firstPosition)
    let change = groups[group][chunk][offset(of: firstPosition)]
    firstPosition += 1
    guard offset(of: firstPosition) == 0 else { return change }
    groups[group][chunk] = []
    guard chunk == Self.groupMask else { return change }
    groups[group] = []
    if group >= 8, group >= groups.count / 2 {
      groups.removeFirst(group + 1)
      droppedGroupCount += group + 1
    }
    return change
  }

  /// Marks a record as owned by the tree or a later change, returning `false` if it already has an
  /// owner.
  ///
  /// Only a malformed snapshot gives a record two owners, which would cause a double free.
  mutating func takeOwnership(ofRecordAt position: UInt64) -> Bool {
    precondition(position >= firstPosition && position < nextPosition, "position out of range")
    let group = group(of: position)
    let chunk = chunk(of: position)
    let index = offset(of: position)
    guard !groups[group][chunk][index].isOwned else { return false }
    groups[group][chunk][index].isOwned = true
    return true
  }

  /// Frees the chunk that ends just before `position`, if there is one.
  ///
  /// Use this only on a copy of the log that is read once, from front to back.
  mutating func releaseChunk(before position: UInt64) {
    guard position > firstPosition, offset(of: position) == 0 else { return }
    groups[group(of: position - 1)][chunk(of: position - 1)] = []
  }

  private func group(of position: UInt64) -> Int {
    Int((position - origin) >> Self.groupBits) - droppedGroupCount
  }

  private func chunk(of position: UInt64) -> Int {
    Int((position - origin) >> Self.chunkBits) & Self.groupMask
  }

  private func offset(of position: UInt64) -> Int {
    Int((position - origin) & Self.chunkMask)
  }
}

/// Historical version lookup.
extension ChangeLog {
  /// Sets the depth and skip pointer of a change that is about to be appended.
  ///
  /// Skip pointers span 1, 3, 7, 15, ... versions, following the skew-binary representation of the
  /// depth. The target is either the key's previous change or the change reached by following two
  /// skip pointers from there.
  private func linkToHistory(_ change: inout KeyChange) {
    guard let previous = change.previous?.position, previous >= firstPosition else { return }
    let (depth, jump) = link(of: previous)
    change.depth = depth &+ 1
    guard !Self.jumpsToParent(change.depth) else {
      change.jump = UInt32(exactly: nextPosition - previous) ?? 0
      return
    }
    guard let middle = target(ofJump: jump, from: previous),
      let destination = target(ofJump: link(of: middle).jump, from: middle)
    else { return }
    change.jump = UInt32(exactly: nextPosition - destination) ?? 0
  }

  private func link(of position: UInt64) -> (depth: UInt32, jump: UInt32) {
    // SAFETY: The pointer is valid for the duration of the closure.
    unsafe withPointer(at: position) { unsafe ($0.pointee.depth, $0.pointee.jump) }
  }

  /// Returns the position that a skip pointer leads to, or `nil` if it's unset or compacted.
  private func target(ofJump jump: UInt32, from position: UInt64) -> UInt64? {
    guard jump > 0, position - firstPosition >= UInt64(jump) else { return nil }
    return position - UInt64(jump)
  }

  /// Returns whether the smallest term in the skew-binary decomposition of `depth` is 1.
  private static func jumpsToParent(_ depth: UInt32) -> Bool {
    var remainder = depth
    var term = UInt32.max >> UInt32(depth.leadingZeroBitCount)
    while remainder > 0 {
      while term > remainder { term >>= 1 }
      remainder -= term
    }
    return term == 1
  }

  /// Returns the key's version or tombstone at `revision`.
  ///
  /// The number of steps differs between replicas, because loading a snapshot builds different skip
  /// pointers.
  @inline(__always)
  func version(of newest: KeyRecord, at revision: Revision, _ work: inout WorkBudget) -> KeyRecord?
  {
    var record = newest
    while record.modified > revision {
      guard record.position >= firstPosition else { return nil }
      work.charge(steps: 1)
      let change = self[record.position]
      if let destination = target(ofJump: change.jump, from: record.position),
        case let candidate = self[destination].record, candidate.modified > revision
      {
        record = candidate
        continue
      }
      guard let previous = change.previous else { return nil }
      record = previous
    }
    return record
  }
}

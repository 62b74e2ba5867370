import RoostBase

/// One key's change, kept while reads of the past or watches may ask for it.
struct KeyChange: Sendable {
  /// The cluster time at which it happened, nanoseconds.
  let time: UInt64
  /// What the key became: a version or a tombstone.
  fileprivate(set) var record: KeyRecord { didSet { isRemoval = record.isTombstone } }
  /// What the key was before, a tombstone also; nil if there was nothing.
  fileprivate(set) var previous: KeyRecord?
  /// The revision that made it: the record's, beside it so that nobody has to wait for the record.
  let revision: UInt64
  /// Key and value of ``previous``, in bytes: what is forgotten is not looked at for it.
  let previousByteCount: UInt32
  /// Whether ``previous`` is a version, not a tombstone.
  let replacesVersion: Bool
  /// Whether the value of ``previous`` lies in a file.
  let replacesEvicted: Bool
  /// Whether ``record`` is a tombstone.
  private(set) var isRemoval: Bool
  /// Whether ``record`` has another owner already, the map or a later change; only known while a snapshot is read.
  fileprivate(set) var isOwned = false
  /// How many changes of the key lie before this one in the chain that began with the first of them.
  fileprivate(set) var depth: UInt32 = 0
  /// How many positions before this one lies a change of the key, far back in the chain; 0: none is known.
  fileprivate(set) var jump: UInt32 = 0

  @inline(__always)
  init(time: UInt64, record: KeyRecord, previous: KeyRecord?) {
    self.time = time
    self.record = record
    self.previous = previous
    revision = record.modified
    isRemoval = record.isTombstone
    previousByteCount = UInt32(previous?.byteCount ?? 0)
    replacesVersion = previous?.isTombstone == false
    replacesEvicted = previous?.isEvicted ?? false
  }
}

/// The changes of the retained past, in order, each under a position that is never used again.
///
/// The history of a key is a chain through it: a version names the position of its change, which names
/// the version before. So an overwritten value is kept for one change, and forgetting is taking changes
/// from the front. A change also knows one that lies farther back, at distances that make any version of a key
/// found in steps that grow with the logarithm of their number. Kept in pieces, and those in groups, which
/// are shared with copies.
struct ChangeLog: Sendable {
  private static var chunkBits: UInt64 { 9 }
  private static var chunkMask: UInt64 { 511 }
  private static var groupBits: UInt64 { 15 }
  private static var groupMask: Int { 63 }

  /// Groups of 64 pieces of 512 changes.
  ///
  /// All are full but the last; those before the one that holds `first` are empty already.
  private var groups: [[[KeyChange]]] = []
  /// The position at which the first of all groups began, and how many of them are gone.
  private let origin: UInt64
  private var droppedGroupCount = 0
  /// The position of the first change that is kept.
  private(set) var first: UInt64
  /// The position of the change to come.
  private(set) var next: UInt64

  init(startingAt position: UInt64 = 0) {
    origin = position
    first = position
    next = position
  }

  var count: Int { Int(next - first) }

  subscript(position: UInt64) -> KeyChange {
    precondition(position >= first && position < next, "the change is kept")
    return groups[group(of: position)][chunk(of: position)][offset(of: position)]
  }

  /// Where a change lies: a look at it counts no references.
  @inline(__always)
  private func withPointer<Result>(
    of position: UInt64,
    _ body: (UnsafePointer<KeyChange>) -> Result
  ) -> Result {
    precondition(position >= first && position < next, "the change is kept")
    let (group, chunk, place) = (
      group(of: position), chunk(of: position), offset(of: position)
    )
    // SAFETY: a kept position has a group, a piece in it and a place in that; nothing is changed meanwhile.
    return unsafe groups.withUnsafeBufferPointer { groups in
      unsafe groups[group].withUnsafeBufferPointer { chunks in
        unsafe chunks[chunk].withUnsafeBufferPointer { changes in
          guard let start = changes.baseAddress else {
            preconditionFailure("a piece has changes")
          }
          return unsafe body(start + place)
        }
      }
    }
  }

  /// When a change was made: in which revision, and at what cluster time.
  func revisionAndTime(of position: UInt64) -> (revision: UInt64, time: UInt64) {
    // SAFETY: the change lies there as long as the body runs.
    unsafe withPointer(of: position) { unsafe ($0.pointee.revision, $0.pointee.time) }
  }

  /// What a key lived as long as before a change and after it; 0: none.
  func leases(around position: UInt64) -> (before: UInt64, after: UInt64) {
    // SAFETY: the change lies there as long as the body runs.
    unsafe withPointer(of: position) {
      unsafe ($0.pointee.previous?.lease ?? 0, $0.pointee.record.lease)
    }
  }

  /// For each kept change, in order, whether a later one of the same key is kept too.
  var isSuperseded: [Bool] {
    var marks = [Bool](repeating: false, count: count)
    for position in first..<next {
      // SAFETY: the changes lie there as long as the bodies run.
      if next - position > 8 {
        unsafe withPointer(of: position + 8) { unsafe $0.pointee.previous?.prefetch(64) }
      }
      let earlier = unsafe withPointer(of: position) { unsafe $0.pointee.previous?.position }
      if let earlier, earlier >= first { marks[Int(earlier - first)] = true }
    }
    return marks
  }

  mutating func append(_ new: consuming KeyChange) {
    linkToHistory(&new)
    let group = group(of: next)
    if offset(of: next) == 0 {
      var chunk: [KeyChange] = []
      chunk.reserveCapacity(1 << Int(Self.chunkBits))
      if group == groups.count { groups.append([]) }
      groups[group].append(chunk)
    }
    groups[group][chunk(of: next)].append(consume new)
    next += 1
  }

  /// Gives the change at a position another result: a later operation of its transaction.
  mutating func replaceRecord(at position: UInt64, with record: KeyRecord) {
    precondition(position >= first && position < next, "the change is kept")
    groups[group(of: position)][chunk(of: position)][offset(of: position)].record = record
  }

  /// Names the version before a change anew, after its bytes have moved.
  mutating func replacePrevious(at position: UInt64, with record: KeyRecord) {
    precondition(position >= first && position < next, "the change is kept")
    groups[group(of: position)][chunk(of: position)][offset(of: position)].previous = record
    if record.position >= first { replaceRecord(at: record.position, with: record) }
  }

  /// Takes back the newest change.
  mutating func removeLast() -> KeyChange {
    precondition(next > first, "there is a newest change")
    next -= 1
    let group = group(of: next)
    let change = groups[group][chunk(of: next)].removeLast()
    if offset(of: next) == 0 {
      groups[group].removeLast()
      if groups[group].isEmpty { groups.removeLast() }
    }
    return change
  }

  /// Brings near the change at a position, if it is kept: where a chain goes on.
  func prefetch(at position: UInt64) {
    guard position >= first, position < next else { return }
    // SAFETY: a hint; nothing is read. A call within the body would count references, and whoever counts waits for all that is on
    // its way.
    let place = unsafe withPointer(of: position) { unsafe UnsafeRawPointer($0) }
    unsafe Prefetch.bytes(at: place, count: MemoryLayout<KeyChange>.size)
  }

  /// Takes away the oldest change; the memory of its place comes back with a whole piece.
  mutating func removeFirst() -> KeyChange {
    precondition(next > first, "there is an oldest change")
    let (group, chunk) = (group(of: first), chunk(of: first))
    let change = groups[group][chunk][offset(of: first)]
    first += 1
    guard offset(of: first) == 0 else { return change }
    groups[group][chunk] = []
    guard chunk == Self.groupMask else { return change }
    groups[group] = []
    if group >= 8, group >= groups.count / 2 {
      groups.removeFirst(group + 1)
      droppedGroupCount += group + 1
    }
    return change
  }

  /// Notes that a record has an owner besides its change; answers false if it had one before.
  ///
  /// Only a snapshot that nobody wrote like this has records of two owners, who would both give them back.
  mutating func takeOwnership(ofRecordAt position: UInt64) -> Bool {
    precondition(position >= first && position < next, "the change is kept")
    let (group, chunk, place) = (group(of: position), chunk(of: position), offset(of: position))
    guard !groups[group][chunk][place].isOwned else { return false }
    groups[group][chunk][place].isOwned = true
    return true
  }

  /// Lets go of the piece that ends before a position; only for a log that is read once, from its first change on.
  mutating func releaseChunk(before position: UInt64) {
    guard position > first, offset(of: position) == 0 else { return }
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

/// Finding an old version of a key.
extension ChangeLog {
  /// Notes where in its key's chain a change stands that is about to be appended.
  ///
  /// Depths have jumps of lengths 1, 3, 7 and so on, as digits of the depth in the skew-binary system say: either
  /// to the change before, or as far as two jumps from there.
  private func linkToHistory(_ change: inout KeyChange) {
    guard let previous = change.previous?.position, previous >= first else { return }
    let (depth, jump) = link(of: previous)
    change.depth = depth &+ 1
    guard !Self.jumpsToParent(change.depth) else {
      return change.jump = UInt32(exactly: next - previous) ?? 0
    }
    guard let middle = target(ofJump: jump, from: previous),
      let far = target(ofJump: link(of: middle).jump, from: middle)
    else { return }
    change.jump = UInt32(exactly: next - far) ?? 0
  }

  private func link(of position: UInt64) -> (depth: UInt32, jump: UInt32) {
    // SAFETY: the change lies there as long as the body runs.
    unsafe withPointer(of: position) { unsafe ($0.pointee.depth, $0.pointee.jump) }
  }

  /// Where the jump of a change leads, if that is still kept.
  private func target(ofJump jump: UInt32, from position: UInt64) -> UInt64? {
    guard jump > 0, position - first >= UInt64(jump) else { return nil }
    return position - UInt64(jump)
  }

  /// Whether the last digit of a depth, greedily taken apart into 1, 3, 7, 15 and so on, is a 1.
  private static func jumpsToParent(_ depth: UInt32) -> Bool {
    var rest = depth
    var digit = UInt32.max >> UInt32(depth.leadingZeroBitCount)
    while rest > 0 {
      while digit > rest { digit >>= 1 }
      rest -= digit
    }
    return digit == 1
  }

  /// The version, or tombstone, that a key had at `revision`, and how many were looked at on the way.
  func version(of newest: KeyRecord, at revision: UInt64) -> (record: KeyRecord?, looks: Int) {
    var record = newest
    var looks = 0
    while record.modified > revision {
      guard record.position >= first else { return (nil, looks) }
      looks += 1
      let change = self[record.position]
      if let far = target(ofJump: change.jump, from: record.position),
        case let jumped = self[far].record, jumped.modified > revision
      {
        record = jumped
        continue
      }
      guard let previous = change.previous else { return (nil, looks) }
      record = previous
    }
    return (record, looks)
  }
}

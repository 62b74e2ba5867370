import RoostBase
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests `RecordTree` against a sorted array.
@Suite struct RecordTreeTests {
  /// Owns the test records, which keeps them valid after they are removed from a tree.
  private let allocator = RecordAllocator()

  /// A reference implementation backed by a sorted array.
  private struct Model {
    var records: [KeyRecord] = []

    func search(_ key: [UInt8]) -> (index: Int, isFound: Bool) {
      var index = 0
      var end = records.count
      while index < end {
        let middle = (index + end) / 2
        if records[middle].key.lexicographicallyPrecedes(key) {
          index = middle + 1
        } else {
          end = middle
        }
      }
      return (index, index < records.count && records[index].key == key)
    }

    mutating func put(_ record: KeyRecord) {
      let (index, isFound) = search(record.key)
      if isFound { records[index] = record } else { records.insert(record, at: index) }
    }

    mutating func remove(_ key: [UInt8]) {
      let (index, isFound) = search(key)
      if isFound { records.remove(at: index) }
    }

    func position(_ key: [UInt8]) -> UInt64? {
      let (index, isFound) = search(key)
      return isFound ? records[index].position : nil
    }

    func range(_ start: [UInt8], _ end: [UInt8]?) -> [UInt64] {
      records.filter { record in
        !record.key.lexicographicallyPrecedes(start)
          && end.map { record.key.lexicographicallyPrecedes($0) } ?? true
      }.map(\.position)
    }
  }

  private func record(_ key: [UInt8], _ position: UInt64, isLive: Bool) -> KeyRecord {
    allocator.make(
      key.span,
      [1, 2, 3].span,
      KeyRecord.Metadata(
        modified: .initial,
        created: .initial,
        version: isLive ? 1 : 0,
        lease: .zero,
        position: position
      )
    )
  }

  /// Returns a random key from the distribution that `kind` selects.
  ///
  /// The distributions stress how the tree compares shared prefixes and the leading bytes of keys.
  private static func key(_ random: inout SplitMix64, _ kind: UInt64) -> [UInt8] {
    switch kind {
    case 0: (0..<random.below(4)).map { _ in UInt8(random.below(3)) }
    case 1: Array("a/very/long/common/prefix/".utf8) + Array(String(random.below(3000)).utf8)
    case 2: [UInt8](repeating: 0, count: Int(random.below(200)))
    case 3: Array("k".utf8) + random.below(1 << 20).bigEndianBytes
    case 4: Self.keyNearPrefix(&random)
    default: random.below(500).bigEndianBytes + [UInt8](repeating: 7, count: Int(random.below(2)))
    }
  }

  /// Returns a key that usually has a long common prefix, but sometimes ends inside the prefix or
  /// diverges from it in either direction.
  private static func keyNearPrefix(_ random: inout SplitMix64) -> [UInt8] {
    let prefix = Array("tenant/objects/".utf8)
    guard random.chance(1, in: 8) else { return prefix + random.below(1 << 20).bigEndianBytes }
    let length = Int(random.below(15))
    let truncated = Array(prefix[..<length])
    return random.chance(1, in: 3)
      ? truncated : truncated + [prefix[length] &+ (random.chance(1, in: 2) ? 1 : .max)]
  }

  private static func range(
    _ tree: RecordTree,
    _ start: [UInt8],
    _ end: [UInt8]?,
    _ isReverse: Bool,
    liveOnly: Bool = false
  )
    -> [UInt64]
  {
    var positions: [UInt64] = []
    tree.visit(from: start.span, to: end, isReverse: isReverse, liveOnly: liveOnly) { record in
      positions.append(record.position)
      return true
    }
    return positions
  }

  /// Appending accepts out-of-order records and doesn't affect earlier copies of the tree.
  @Test(arguments: UInt64(0)...scaled(1, full: 5))
  func appendKeepsRecordsSorted(seed: UInt64) {
    var random = SplitMix64(seed: seed)
    let keys = Set((0..<1000).map { _ in Self.key(&random, seed) })
    var ordered = keys.sorted { $0.lexicographicallyPrecedes($1) }
    // Move every tenth key to the end.
    let delayedKeys = ordered.indices.filter { $0 % 10 == 9 }.map { ordered[$0] }
    ordered = ordered.enumerated().filter { $0.offset % 10 != 9 }.map(\.element) + delayedKeys
    var tree = RecordTree()
    var model = Model()
    var copies: [(RecordTree, [UInt64])] = []
    var batch: [KeyRecord] = []
    for (position, key) in ordered.enumerated() {
      batch.append(record(key, UInt64(position), isLive: random.chance(4, in: 5)))
      guard random.chance(1, in: 40) || position == ordered.count - 1 else { continue }
      tree.append(batch)
      for record in batch { model.put(record) }
      batch = []
      if random.chance(1, in: 6) { copies.append((tree, model.range([], nil))) }
    }
    tree.checkInvariants()
    Self.compare(tree, model, &random, seed)
    #expect(Self.range(tree, [], nil, false) == model.range([], nil))
    for (copy, contents) in copies { #expect(Self.range(copy, [], nil, false) == contents) }
  }

  // Invariants: S7.
  @Test(arguments: UInt64(0)...scaled(1, full: 5))
  func randomOperationsMatchSortedArray(seed: UInt64) {
    var random = SplitMix64(seed: seed)
    var tree = RecordTree(leafCapacity: seed % 2 == 0 ? 56 : 1 + Int(seed))
    var model = Model()
    var copies: [(RecordTree, [UInt64])] = []
    for step in 0..<scaled(1000, full: 2000) {
      let insertWeight = step % 1000 < 600 ? UInt64(7) : 3
      let key = Self.key(&random, seed % 6)
      if random.chance(insertWeight, in: 10) {
        let newRecord = record(key, UInt64(step), isLive: random.chance(4, in: 5))
        Self.put(newRecord, key, into: &tree, model)
        model.put(newRecord)
      } else {
        let count = UInt64(model.records.count)
        let victim = count == 0 ? key : model.records[Int(random.below(count))].key
        _ = tree.take(victim.span)
        model.remove(victim)
      }
      if step % 250 == 0 { copies.append((tree, model.range([], nil))) }
      if step % 50 == 0 { Self.compare(tree, model, &random, seed % 6) }
    }
    tree.checkInvariants()
    for (copy, contents) in copies {
      copy.checkInvariants()
      #expect(Self.range(copy, [], nil, false) == contents)
    }
    for record in model.records { _ = tree.take(record.key.span) }
    #expect(tree.count == 0 && tree.liveCount == 0)
  }

  /// Stores a record, using the in-place fast path when possible.
  private static func put(
    _ record: KeyRecord,
    _ key: [UInt8],
    into tree: inout RecordTree,
    _ model: Model
  ) {
    let old = model.records.first { $0.key == key }
    // SAFETY: The pointer is only used before the next mutation of the tree.
    guard !record.isTombstone, let slot = unsafe tree.pointerToLiveRecord(key.span) else {
      #expect(record.isTombstone || old?.isTombstone != false)
      return tree.update(key.span) { existing in
        #expect(existing?.position == old?.position)
        return record
      }
    }
    let replaced = unsafe slot.pointee
    unsafe slot.pointee = record
    #expect(!replaced.isTombstone && replaced.position == old?.position)
  }

  private static func compare(
    _ tree: RecordTree,
    _ model: Model,
    _ random: inout SplitMix64,
    _ kind: UInt64
  ) {
    let start = key(&random, kind)
    let end = random.chance(1, in: 4) ? nil : key(&random, kind) + [9]
    let expected = model.range(start, end)
    #expect(range(tree, start, end, false) == expected)
    #expect(range(tree, start, end, true) == expected.reversed())
    let live = model.records.filter { expected.contains($0.position) && !$0.isTombstone }
      .map(\.position)
    #expect(tree.liveCount(from: start.span, to: end) == live.count)
    #expect(range(tree, start, end, false, liveOnly: true) == live)
    #expect(range(tree, start, end, true, liveOnly: true) == live.reversed())
    #expect(tree.count == model.records.count)
    #expect(tree.find(start.span)?.position == model.position(start))
  }

  @Test func findsKeysNearCommonPrefixInDeepTree() {
    var random = SplitMix64(seed: 7)
    var tree = RecordTree()
    var latestPositions: [[UInt8]: UInt64] = [:]
    for position in UInt64(0)..<scaled(9000, full: 30_000) {
      let key = Self.keyNearPrefix(&random)
      let newRecord = record(key, position, isLive: true)
      tree.update(key.span) { _ in newRecord }
      latestPositions[key] = position
    }
    tree.checkInvariants()
    #expect(
      tree.count == latestPositions.count && latestPositions.count > scaled(6000, full: 20_000)
    )
    for (key, position) in latestPositions where position % 3 != 0 {
      #expect(tree.take(key.span)?.position == position)
      latestPositions[key] = nil
    }
    tree.checkInvariants()
    #expect(latestPositions.allSatisfy { tree.find($0.key.span)?.position == $0.value })
    for key in latestPositions.keys { _ = tree.take(key.span) }
    #expect(tree.count == 0)
  }

  @Test func sequentialInsertsPreserveInvariants() {
    var tree = RecordTree()
    for position in UInt64(0)..<10_000 {
      let newRecord = record(position.bigEndianBytes, position, isLive: true)
      tree.update(position.bigEndianBytes.span) { _ in newRecord }
    }
    tree.checkInvariants()
    #expect(tree.liveCount == 10_000)
  }

  /// Draining a copy of a tree frees each visited node unless the original tree still shares it.
  // Invariants: D25.
  @Test func drainingTreeFreesVisitedNodes() {
    var tree = RecordTree()
    for position in 0..<5000 as Range<UInt64> {
      let key = position.bigEndianBytes
      tree.update(key.span) { _ in record(key, position, isLive: true) }
    }
    var copy = tree
    weak var firstLeaf: RecordTreeNode?
    do {
      var node = copy.rootNode
      while let inner = node, !inner.isLeaf { node = inner.child(at: 0) }
      firstLeaf = node
    }
    // Trigger copy-on-write, so that only the copy references the old first leaf.
    let key = UInt64(0).bigEndianBytes
    tree.update(key.span) { _ in record(key, 9000, isLive: true) }
    var stream = copy.takeAll()
    var positions: [UInt64] = []
    while positions.count < 100, stream.next({ positions.append($0.position) }) {}
    #expect(firstLeaf == nil, "the leaf must be freed before the stream ends")
    while stream.next({ positions.append($0.position) }) {}
    #expect(positions == Array(0..<5000))
    #expect(tree.find(key.span)?.position == 9000 && tree.count == 5000)
  }
}

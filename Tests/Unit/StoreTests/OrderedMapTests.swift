import RoostBase
@testable import RoostStore
import TestSupport
import Testing

/// The map against a sorted array, operation by operation.
@Suite struct OrderedMapTests {
  /// Where the records lie that the tests put into maps; it keeps those that maps have let go of.
  private let memory = RecordAllocator()

  /// The same thing, done in the obvious way.
  private struct Model {
    var records: [KeyRecord] = []

    func place(_ key: [UInt8]) -> (index: Int, isFound: Bool) {
      var (index, end) = (0, records.count)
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
      let (index, isFound) = place(record.key)
      if isFound { records[index] = record } else { records.insert(record, at: index) }
    }

    mutating func remove(_ key: [UInt8]) {
      let (index, isFound) = place(key)
      if isFound { records.remove(at: index) }
    }

    func position(_ key: [UInt8]) -> UInt64? {
      let (index, isFound) = place(key)
      return isFound ? records[index].position : nil
    }

    func range(_ start: [UInt8], _ end: [UInt8]?) -> [UInt64] {
      records.filter { record in
        !record.key.lexicographicallyPrecedes(start)
          && end.map { record.key.lexicographicallyPrecedes($0) } ?? true
      }.map(\.position)
    }
  }

  private func record(_ key: [UInt8], _ number: UInt64, isLive: Bool) -> KeyRecord {
    memory.make(
      key.span,
      [1, 2, 3].span,
      KeyRecord.Metadata(
        modified: 1,
        created: 1,
        version: isLive ? 1 : 0,
        lease: 0,
        position: number
      )
    )
  }

  /// Keys that are alike, or long, or grow, so that heads and prefixes are put to the test.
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

  /// Mostly keys with one long prefix, and some that end within it, or leave it upwards or downwards.
  private static func keyNearPrefix(_ random: inout SplitMix64) -> [UInt8] {
    let prefix = Array("tenant/objects/".utf8)
    guard random.chance(1, in: 8) else { return prefix + random.below(1 << 20).bigEndianBytes }
    let place = Int(random.below(15))
    let cut = Array(prefix[..<place])
    return random.chance(1, in: 3)
      ? cut : cut + [prefix[place] &+ (random.chance(1, in: 2) ? 1 : .max)]
  }

  private static func range(
    _ map: RecordTree,
    _ start: [UInt8],
    _ end: [UInt8]?,
    _ back: Bool
  )
    -> [UInt64]
  {
    var found: [UInt64] = []
    map.visit(from: start.span, to: end, isReverse: back) { record in
      found.append(record.position)
      return true
    }
    return found
  }

  /// Records that are appended need not come in order; copies stay as they were.
  @Test(arguments: UInt64(0)...5)
  func appendedRecordsStandInOrder(seed: UInt64) {
    var random = SplitMix64(seed: seed)
    let keys = Set((0..<1000).map { _ in Self.key(&random, seed) })
    var ordered = keys.sorted { $0.lexicographicallyPrecedes($1) }
    // Every tenth key comes late.
    let late = ordered.indices.filter { $0 % 10 == 9 }.map { ordered[$0] }
    ordered = ordered.enumerated().filter { $0.offset % 10 != 9 }.map(\.element) + late
    var map = RecordTree()
    var model = Model()
    var copies: [(RecordTree, [UInt64])] = []
    var made: [KeyRecord] = []
    for (number, key) in ordered.enumerated() {
      made.append(record(key, UInt64(number), isLive: random.chance(4, in: 5)))
      guard random.chance(1, in: 40) || number == ordered.count - 1 else { continue }
      map.append(made)
      for record in made { model.put(record) }
      made = []
      if random.chance(1, in: 6) { copies.append((map, model.range([], nil))) }
    }
    map.checkInvariants()
    Self.compare(map, model, &random, seed)
    #expect(Self.range(map, [], nil, false) == model.range([], nil))
    for (copy, contents) in copies { #expect(Self.range(copy, [], nil, false) == contents) }
  }

  // Invariants: S7.
  @Test(arguments: UInt64(0)...5)
  func theMapIsASortedArray(seed: UInt64) {
    var random = SplitMix64(seed: seed)
    var map = RecordTree()
    var model = Model()
    var copies: [(RecordTree, [UInt64])] = []
    for step in 0..<scaled(1000, full: 2000) {
      let growth = step % 1000 < 600 ? UInt64(7) : 3
      let key = Self.key(&random, seed % 6)
      if random.chance(growth, in: 10) {
        let made = record(key, UInt64(step), isLive: random.chance(4, in: 5))
        Self.put(made, key, into: &map, model)
        model.put(made)
      } else {
        let count = UInt64(model.records.count)
        let victim = count == 0 ? key : model.records[Int(random.below(count))].key
        _ = map.take(victim.span)
        model.remove(victim)
      }
      if step % 250 == 0 { copies.append((map, model.range([], nil))) }
      if step % 50 == 0 { Self.compare(map, model, &random, seed % 6) }
    }
    map.checkInvariants()
    for (copy, contents) in copies {
      copy.checkInvariants()
      #expect(Self.range(copy, [], nil, false) == contents)
    }
    for record in model.records { _ = map.take(record.key.span) }
    #expect(map.count == 0 && map.liveCount == 0)
  }

  /// Puts a record by the short way where that exists, else by the long one.
  private static func put(
    _ record: KeyRecord,
    _ key: [UInt8],
    into map: inout RecordTree,
    _ model: Model
  ) {
    let old = model.records.first { $0.key == key }
    // SAFETY: the record is put there before the map changes.
    guard !record.isTombstone, let place = unsafe map.pointerToLiveRecord(key.span) else {
      #expect(record.isTombstone || old?.isTombstone != false)
      return map.update(key.span) { seen in
        #expect(seen?.position == old?.position)
        return record
      }
    }
    let replaced = unsafe place.pointee
    unsafe place.pointee = record
    #expect(!replaced.isTombstone && replaced.position == old?.position)
  }

  private static func compare(
    _ map: RecordTree,
    _ model: Model,
    _ random: inout SplitMix64,
    _ kind: UInt64
  ) {
    let start = key(&random, kind)
    let end = random.chance(1, in: 4) ? nil : key(&random, kind) + [9]
    let expected = model.range(start, end)
    #expect(range(map, start, end, false) == expected)
    #expect(range(map, start, end, true) == expected.reversed())
    let live = model.records.filter { expected.contains($0.position) && !$0.isTombstone }.count
    #expect(map.liveCount(from: start.span, to: end) == live)
    #expect(map.count == model.records.count)
    #expect(map.find(start.span)?.position == model.position(start))
  }

  @Test func keysBesideACommonPrefixAreFoundInDeepTrees() {
    var random = SplitMix64(seed: 7)
    var map = RecordTree()
    var newest: [[UInt8]: UInt64] = [:]
    for number in UInt64(0)..<30_000 {
      let key = Self.keyNearPrefix(&random)
      let made = record(key, number, isLive: true)
      map.update(key.span) { _ in made }
      newest[key] = number
    }
    map.checkInvariants()
    #expect(map.count == newest.count && newest.count > 20_000)
    for (key, number) in newest where number % 3 != 0 {
      #expect(map.take(key.span)?.position == number)
      newest[key] = nil
    }
    map.checkInvariants()
    #expect(newest.allSatisfy { map.find($0.key.span)?.position == $0.value })
    for key in newest.keys { _ = map.take(key.span) }
    #expect(map.count == 0)
  }

  @Test func keysInOrderFillTheirNodes() {
    var map = RecordTree()
    for number in UInt64(0)..<10_000 {
      let made = record(number.bigEndianBytes, number, isLive: true)
      map.update(number.bigEndianBytes.span) { _ in made }
    }
    map.checkInvariants()
    #expect(map.liveCount == 10_000)
  }

  /// Whoever writes a copy gives back what the original has changed since, while it writes.
  // Invariants: D25.
  @Test func whatAStreamHasShownIsLetGo() {
    var map = RecordTree()
    for number in 0..<5000 as Range<UInt64> {
      let key = number.bigEndianBytes
      map.update(key.span) { _ in record(key, number, isLive: true) }
    }
    var copy = map
    weak var firstLeaf: RecordTreeNode?
    do {
      var node = copy.rootNode
      while let inner = node, !inner.isLeaf { node = inner.child(at: 0) }
      firstLeaf = node
    }
    // The original gets a first leaf of its own.
    let key = UInt64(0).bigEndianBytes
    map.update(key.span) { _ in record(key, 9000, isLive: true) }
    var stream = copy.takeAll()
    var positions: [UInt64] = []
    while positions.count < 100, stream.next({ positions.append($0.position) }) {}
    #expect(firstLeaf == nil, "it is gone before the last record was shown")
    while stream.next({ positions.append($0.position) }) {}
    #expect(positions == Array(0..<5000))
    #expect(map.find(key.span)?.position == 9000 && map.count == 5000)
  }
}

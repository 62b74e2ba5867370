import RoostBase
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests that a record stays valid as long as any copy of its tree references it.
///
/// Debug builds overwrite freed memory immediately, so a use-after-free shows up as a wrong value.
@Suite struct RecordAllocatorTests {
  private typealias Contents = [[UInt8]: [UInt8]]

  private static let metadata = KeyRecord.Metadata(
    modified: .initial,
    created: .initial,
    version: 1,
    lease: .zero,
    position: 0
  )

  /// Returns a value of random length, biased toward short values.
  private static func value(_ random: inout SplitMix64) -> [UInt8] {
    let limit = [8, 64, 400, 1100, 5000, 9000, 70_000][Int(random.below(28)) / 4]
    return [UInt8](repeating: UInt8(random.below(256)), count: Int(random.below(UInt64(limit))))
  }

  private static func contents(_ tree: RecordTree) -> Contents {
    var contents: Contents = [:]
    let start: [UInt8] = []
    tree.visit(from: start.span, to: nil) { record in
      contents[record.key] = record.value
      return true
    }
    return contents
  }

  // Invariants: S7.
  @Test(arguments: UInt64(0)...scaled(0, full: 7))
  func copiesHaveValueSemantics(seed: UInt64) {
    var random = SplitMix64(seed: seed)
    var trees: [(tree: RecordTree, contents: Contents)] = [(RecordTree(), [:])]
    for step in 0..<scaled(1500, full: 6000) {
      let index = Int(random.below(UInt64(trees.count)))
      let key = random.below(300).bigEndianBytes
      switch random.below(100) {
      case 0 where trees.count < 6: trees.append(trees[index])
      case 1 where trees.count > 1: trees.remove(at: index)
      case 2: trees[index].tree.trimMemory()
      case 3...30:
        // Return the slot to a free list, as history compaction does.
        let record = trees[index].tree.take(key.span)
        #expect(record?.value == trees[index].contents.removeValue(forKey: key))
        guard let record else { break }
        trees[index].tree.uniqueAllocator().deallocate(record, byteCount: record.slotByteCount)
      case 31...50:
        let byteCount = trees[index].tree.remove(key.span)
        let removed = trees[index].contents.removeValue(forKey: key)
        #expect(byteCount == removed.map { $0.count + key.count })
      default:
        let value = Self.value(&random)
        trees[index].tree.set(key.span, value.span, Self.metadata)
        trees[index].contents[key] = value
      }
      guard step % 500 == 0 else { continue }
      for (tree, contents) in trees { #expect(Self.contents(tree) == contents) }
    }
    for (tree, contents) in trees { #expect(Self.contents(tree) == contents) }
  }

  @Test func headerIsAsShortAsItsFieldsAllow() {
    let allocator = RecordAllocator()
    let key: [UInt8] = [1, 2, 3]
    let value: [UInt8] = [4, 5]
    let narrow = KeyRecord.Metadata(
      modified: Revision(1 << 56 - 2),
      created: Revision(1 << 56 - 1 << 33 - 3),
      version: 3,
      lease: .zero,
      position: 1 << 40 - 4
    )
    let cases: [(change: (inout KeyRecord.Metadata) -> Void, headerByteCount: Int)] = [
      ({ $0.version = 1 << 24 - 1 }, 32),
      ({ $0.lease = LeaseNumber(.max) }, 40),
      ({ $0.modified = Revision(1 << 56) }, 72),
      ({ $0.created = Revision(.max) }, 72),
      ({ $0.version = 1 << 24 }, 72),
      ({ $0.position = 1 << 40 }, 72),
    ]
    for (change, headerByteCount) in cases {
      var metadata = narrow
      change(&metadata)
      let original = allocator.make(key.span, value.span, metadata)
      let hash = original.hash
      let footprint = original.footprint
      let record = allocator.relocate(original)
      #expect(record.metadata == metadata && record.headerByteCount == headerByteCount)
      #expect(record.key + record.value == key + value && record.hash == hash)
      #expect(footprint == (metadata.lease == .zero ? 109 : 217), "must not depend on the header")
    }
  }

  /// Compaction frees a record without loading it, so it must remember the size of each header.
  @Test func compactionReturnsSlotsToTheirOwnSizeClass() {
    var store = MVCCStore()
    let value = [UInt8](repeating: 7, count: 24)
    for step in UInt64(0)..<60 {
      store.begin(at: .zero)
      store.put((step % 7).bigEndianBytes.span, value.span, lease: LeaseNumber(step % 3))
      store.commit()
      let old = store.changes[step].previous
      let address = old.map { unsafe Int(bitPattern: $0.start) }
      let metadata = old?.metadata
      _ = store.discardOldestChange()
      guard let metadata else { continue }
      let reused = store.tree.make(step.bigEndianBytes.span, value.span, metadata)
      let reusedAddress = unsafe Int(bitPattern: reused.start)
      #expect(reusedAddress == address)
    }
  }

  @Test func segmentHoldsMoreThanThousandSmallRecords() throws {
    var tree = RecordTree()
    let value: [UInt8] = []
    for key in 0..<1300 as Range<UInt64> {
      tree.set(key.bigEndianBytes.span, value.span, Self.metadata)
    }
    #expect(try #require(tree.allocator).byteCount <= 1 << 16)
    #expect(Self.contents(tree).count == 1300)
  }

  @Test func reusesFreedMemory() throws {
    var tree = RecordTree()
    for round in 0..<20 {
      // Change the length each round so that entire segments move between size classes.
      let value = [UInt8](repeating: 1, count: 100 + 30 * round)
      for key in 0..<3000 as Range<UInt64> {
        tree.set(key.bigEndianBytes.span, value.span, Self.metadata)
      }
    }
    #expect(
      try #require(tree.allocator).byteCount < 4 << 20,
      "3000 records of 738 bytes take 2.3 MB"
    )
    for key in 0..<3000 as Range<UInt64> { tree.remove(key.bigEndianBytes.span) }
    tree.releaseEmptySegments()
    #expect(try #require(tree.allocator).byteCount < 2 << 20, "expected one segment per size class")
  }

  @Test func trimMemoryDrainsFreeLists() throws {
    var tree = RecordTree()
    let value = [UInt8](repeating: 1, count: 300)
    let keys = UInt64(0)..<scaled(4000, full: 20_000)
    for key in keys {
      tree.set(key.bigEndianBytes.span, value.span, Self.metadata)
    }
    for key in keys {
      let removed = tree.take(key.bigEndianBytes.span)
      let record = try #require(removed)
      tree.uniqueAllocator().deallocate(record, byteCount: record.slotByteCount)
    }
    tree.trimMemory()
    tree.releaseEmptySegments()
    #expect(try #require(tree.allocator).byteCount <= 1 << 16, "expected at most one segment")
  }

  /// Taking repeated copies, as snapshots do, must not increase memory usage over time.
  ///
  /// Only the writes made while a copy exists need extra memory.
  @Test func reusesMemoryAfterCopyIsReleased() throws {
    var random = SplitMix64(seed: 1)
    var tree = RecordTree()
    let value = [UInt8](repeating: 1, count: 500)
    func write(_ count: Int) {
      for _ in 0..<count {
        tree.set(random.below(5000).bigEndianBytes.span, value.span, Self.metadata)
      }
    }
    write(40_000)
    let initialBytes = try #require(tree.allocator).byteCount
    for _ in 0..<scaled(6, full: 60) {
      do {
        let copy = tree
        write(1000)
        withExtendedLifetime(copy) {}
      }
      write(1500)
    }
    let finalBytes = try #require(tree.allocator).byteCount
    #expect(
      finalBytes < initialBytes + 1_200_000,
      "grew from \(initialBytes) to \(finalBytes) bytes; expected 1000 560-byte records plus a few segments"
    )
  }

  /// If two changes referenced the same previous version, its memory would be freed twice.
  // Invariants: D6.
  @Test func rejectsSnapshotWithSharedPreviousVersion() throws {
    var driver = Driver()
    let session = try driver.openSession()
    for sequence in UInt64(1)...3 {
      _ = try driver.apply(requestID(session, sequence), put("k", "\(sequence)"))
    }
    var bytes = driver.state.snapshotChunks().flatMap { $0 }
    #expect(try ReplicatedState(chunks: [bytes]) == driver.state)
    var offset = 0
    var lastChange = 0..<0
    while offset < bytes.count {
      let end = offset + 5 + Int(bytes.load(at: offset + 1, as: UInt32.self))
      if bytes[offset] == SnapshotSection.changes.rawValue { lastChange = offset..<end }
      offset = end
    }
    // The last field is the previous version's position. Point it at the first change instead of
    // the second.
    let fieldOffset = lastChange.upperBound - 8
    #expect(bytes.load(at: fieldOffset, as: UInt64.self) == 1)
    bytes[fieldOffset] = 0
    #expect(throws: WireError.invalid("previous version")) {
      try ReplicatedState(chunks: [bytes])
    }
  }
}

extension RecordTree {
  /// Releases the segments that are cached for reuse, without draining lists or moving records.
  fileprivate mutating func releaseEmptySegments() { uniqueAllocator().endDefragmentation() }
}

extension KeyRecord {
  fileprivate var slotByteCount: Int { headerByteCount + byteCount }
}

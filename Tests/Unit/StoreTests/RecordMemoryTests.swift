import RoostBase
@testable import RoostStore
import TestSupport
import Testing

/// Maps and their copies against dictionaries: a record stays as it was for as long as any of them leads to it.
///
/// In a debug build what was given back is overwritten at once, so whoever reads it after that sees it.
@Suite struct RecordMemoryTests {
  private typealias Contents = [[UInt8]: [UInt8]]

  private static let numbers = KeyRecord.Metadata(
    modified: 1,
    created: 1,
    version: 1,
    lease: 0,
    position: 0
  )

  /// Values of all lengths, long ones less often.
  private static func value(_ random: inout SplitMix64) -> [UInt8] {
    let limit = [8, 64, 400, 1100, 5000, 9000, 70_000][Int(random.below(28)) / 4]
    return [UInt8](repeating: UInt8(random.below(256)), count: Int(random.below(UInt64(limit))))
  }

  private static func contents(_ map: RecordTree) -> Contents {
    var contents: Contents = [:]
    let start: [UInt8] = []
    map.visit(from: start.span, to: nil) { record in
      contents[record.key] = record.value
      return true
    }
    return contents
  }

  // Invariants: S7.
  @Test(arguments: UInt64(0)...scaled(0, full: 7))
  func copiesAreValues(seed: UInt64) {
    var random = SplitMix64(seed: seed)
    var maps: [(map: RecordTree, contents: Contents)] = [(RecordTree(), [:])]
    for step in 0..<6000 {
      let place = Int(random.below(UInt64(maps.count)))
      let key = random.below(300).bigEndianBytes
      switch random.below(100) {
      case 0 where maps.count < 6: maps.append(maps[place])
      case 1 where maps.count > 1: maps.remove(at: place)
      case 2: maps[place].map.trimMemory()
      case 3...30:
        // Free places wait in stocks, as those of what history forgets do.
        let record = maps[place].map.take(key.span)
        #expect(record?.value == maps[place].contents.removeValue(forKey: key))
        guard let record else { break }
        maps[place].map.uniqueAllocator().deallocate(record, byteCount: record.byteCount)
      case 31...50:
        let byteCount = maps[place].map.remove(key.span)
        let removed = maps[place].contents.removeValue(forKey: key)
        #expect(byteCount == removed.map { $0.count + key.count })
      default:
        let value = Self.value(&random)
        maps[place].map.set(key.span, value.span, Self.numbers)
        maps[place].contents[key] = value
      }
      guard step % 500 == 0 else { continue }
      for (map, contents) in maps { #expect(Self.contents(map) == contents) }
    }
    for (map, contents) in maps { #expect(Self.contents(map) == contents) }
  }

  @Test func whatIsGivenBackIsUsedAgain() throws {
    var map = RecordTree()
    for round in 0..<20 {
      // Another length each time, so that whole segments change hands.
      let value = [UInt8](repeating: 1, count: 100 + 30 * round)
      for key in 0..<3000 as Range<UInt64> {
        map.set(key.bigEndianBytes.span, value.span, Self.numbers)
      }
    }
    #expect(try #require(map.memory).byteCount < 4 << 20, "3000 records of 738 bytes take 2.3 MB")
    for key in 0..<3000 as Range<UInt64> { map.remove(key.bigEndianBytes.span) }
    #expect(try #require(map.memory).byteCount < 2 << 20, "a segment of each length stays")
  }

  @Test func stocksGoBackWhenNothingIsWritten() throws {
    var map = RecordTree()
    let value = [UInt8](repeating: 1, count: 300)
    for key in 0..<20_000 as Range<UInt64> {
      map.set(key.bigEndianBytes.span, value.span, Self.numbers)
    }
    for key in 0..<20_000 as Range<UInt64> {
      let taken = map.take(key.bigEndianBytes.span)
      let record = try #require(taken)
      map.uniqueAllocator().deallocate(record, byteCount: record.byteCount)
    }
    map.trimMemory()
    #expect(try #require(map.memory).byteCount <= 1 << 16, "one segment stays")
  }

  /// Copies that come again and again, as snapshots do, cost what is written while there is one, and not more each time.
  @Test func whatWaitedForCopiesIsUsedAgain() throws {
    var random = SplitMix64(seed: 1)
    var map = RecordTree()
    let value = [UInt8](repeating: 1, count: 500)
    func write(_ count: Int) {
      for _ in 0..<count {
        map.set(random.below(5000).bigEndianBytes.span, value.span, Self.numbers)
      }
    }
    write(40_000)
    let before = try #require(map.memory).byteCount
    for _ in 0..<scaled(15, full: 60) {
      do {
        let copy = map
        write(1000)
        withExtendedLifetime(copy) {}
      }
      write(1500)
    }
    let after = try #require(map.memory).byteCount
    #expect(
      after < before + 1_200_000,
      "1000 records of 560 bytes, and some segments: \(before), \(after)"
    )
  }

  /// Two changes that name one version as the one before would both give its memory back.
  // Invariants: D6.
  @Test func noVersionOfASnapshotHasTwoOwners() throws {
    var driver = Driver()
    let session = try driver.openSession()
    for sequence in UInt64(1)...3 {
      _ = try driver.apply(at(session, sequence), put("k", "\(sequence)"))
    }
    var bytes = driver.state.snapshotChunks().flatMap { $0 }
    #expect(try ReplicatedState(chunks: [bytes]) == driver.state)
    var (place, lastChange) = (0, 0..<0)
    while place < bytes.count {
      let end = place + 5 + Int(bytes.load(at: place + 1, as: UInt32.self))
      if bytes[place] == SnapshotSection.changes.rawValue { lastChange = place..<end }
      place = end
    }
    // The position of the version before stands last: that of the second change becomes that of the first.
    let before = lastChange.upperBound - 8
    #expect(bytes.load(at: before, as: UInt64.self) == 1)
    bytes[before] = 0
    #expect(throws: WireError.invalid("version before")) {
      try ReplicatedState(chunks: [bytes])
    }
  }
}

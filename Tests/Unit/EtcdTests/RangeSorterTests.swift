import RoostBase
import RoostWire
import Testing

@testable import RoostEtcd

@Suite struct RangeSorterTests {
  /// Regression test: one step compared 2 MiB of equal values once per level of the heap.
  @Test func sortByValueYieldsAfterComparingLargeValues() throws {
    let encoded = field(1, text: "k") + field(6, integer: 4)
    var input = encoded.span
    var sorter = RangeSorter(try RangeRequest(decoding: &input))
    let value = [UInt8](repeating: 7, count: 10_000)
    let entries = (0..<64 as Range<UInt8>).map {
      KeyValue(key: [$0], value: value, revisions: (Revision(1), Revision(1)), version: 1)
    }
    var budget = WorkBudget.unlimited
    sorter.add(entries, byteLimit: .max, &budget)
    var stepCount = 0
    while !sorter.isSorted {
      budget = WorkBudget(limit: 100_000)
      sorter.sortSome(&budget)
      stepCount += 1
    }
    #expect((10...30).contains(stepCount))
  }

  @Test(arguments: [0, 1, 9, 10, 57, 199, 200, 201])
  func measuresResultThatSpansWindows(limit: Int) throws {
    let encoded = field(1, text: "k") + field(3, integer: limit) + field(6, integer: 4)
    var input = encoded.span
    var sorter = RangeSorter(try RangeRequest(decoding: &input))
    let entries = (0..<200 as Range<UInt8>).map { index in
      let value = [UInt8](repeating: index &* 37 % 11, count: Int(index &* 91))
      return KeyValue(key: [index], value: value, revisions: (Revision(1), Revision(1)), version: 1)
    }
    var budget = WorkBudget.unlimited
    repeat {
      sorter.add(entries, byteLimit: 2000, &budget)
      // The sorter also holds the entries on either side of its window.
      let largest = entries.map { $0.key.count + $0.value.count + 96 }.max() ?? 0
      #expect(sorter.heldByteCount <= 2000 + 2 * largest)
    } while !sorter.finishMeasuringPass()
    let sizes = entries.sorted { $0.value.lexicographicallyPrecedes($1.value) }
      .map { ProtobufSize.ofBytes($0.etcdByteCount(withValue: true)) }
    #expect(sorter.encodedByteCount == sizes.prefix(limit == 0 ? 200 : limit).reduce(0, +))
    #expect(sorter.hasMore == (1..<200).contains(limit))
  }
}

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
    try sorter.add(entries, &budget)
    var stepCount = 0
    while !sorter.isSorted {
      budget = WorkBudget(limit: 100_000)
      sorter.sortSome(&budget)
      stepCount += 1
    }
    #expect((10...30).contains(stepCount))
  }
}

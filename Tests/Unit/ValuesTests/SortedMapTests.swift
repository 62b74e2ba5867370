import RoostBase
import RoostValues
import TestSupport
import Testing

@Suite struct SortedMapTests {
  @Test func matchesDictionaryUnderRandomOperations() {
    var random = SplitMix64(seed: 4)
    var map = SortedMap<UInt64, UInt64>()
    var model: [UInt64: UInt64] = [:]
    var copies: [(SortedMap<UInt64, UInt64>, [UInt64: UInt64])] = []
    let stepCount: UInt64 = scaled(20_000, full: 200_000)
    let keyCount = stepCount * 3 / 10
    for step in 0..<stepCount {
      let key = random.below(keyCount)
      if random.chance(1, in: 3) {
        #expect(map.remove(key) == model.removeValue(forKey: key))
      } else if random.chance(1, in: 2) {
        map[key] = step
        model[key] = step
      } else {
        map[key, default: 0] += 1
        model[key, default: 0] += 1
      }
      if step % (stepCount / 4) == 0 { copies.append((map, model)) }
    }
    copies.append((map, model))
    for (map, model) in copies {
      #expect(map.count == model.count)
      #expect(map.map(\.key) == model.keys.sorted())
      #expect(map.allSatisfy { model[$0.key] == $0.value })
      let start = random.below(keyCount)
      #expect(map.entries(from: start).map(\.key) == model.keys.filter { $0 >= start }.sorted())
    }
  }

  @Test func insertsAndRemovesSequentialKeys() {
    var map = SortedMap<Int, Int>()
    for key in 0..<100_000 { map[key] = key }
    #expect(map.count == 100_000 && map[77_777] == 77_777)
    #expect(map.entries(from: 99_999).map(\.key) == [99_999])
    #expect(map.entries(from: 100_000).map(\.key).isEmpty)
    for key in 0..<100_000 { map[key] = nil }
    #expect(map.isEmpty && map.makeIterator().first { _ in true } == nil)
  }
}

extension IteratorProtocol {
  fileprivate func first(where predicate: (Element) -> Bool) -> Element? {
    var iterator = self
    while let next = iterator.next() { if predicate(next) { return next } }
    return nil
  }
}

import RoostBase
import Testing

@Suite struct HeapTests {
  @Test func matchesSortedArrayUnderRandomOperations() {
    var random = SplitMix64(seed: 1)
    var heap = Heap<[UInt64]>()
    var model: [UInt64] = []
    for _ in 0..<500 {
      let value = random.below(50)
      switch random.below(8) {
      case 0, 1:
        let popped = heap.popFirst()
        #expect(popped == model.first)
        model = Array(model.dropFirst())
      case 2 where !model.isEmpty:
        heap.replaceFirst(with: value)
        model[0] = value
      case 3:
        heap.removeAll { $0 == value }
        model.removeAll { $0 == value }
      case 4 where !model.isEmpty:
        let index = Int(value) % heap.count
        let removed = heap.element(at: index)
        heap.remove(at: index)
        model.remove(at: model.count { $0 < removed })
      default:
        heap.insert(value)
        model.append(value)
      }
      model.sort()
      #expect(heap.first == model.first)
      #expect(heap.count == model.count)
    }
  }

  @Test func storageOrderIsStableAndSurvivesReinsertion() {
    var heap = Heap<[Int]>()
    for value in [5, 3, 3, 8, 1, 4] { heap.insert(value) }
    _ = heap.popFirst()
    let layout = (0..<heap.count).map(heap.element)
    #expect(layout == [3, 4, 3, 8, 5])
    var restored = Heap<[Int]>()
    for value in layout { restored.insert(value) }
    #expect((0..<restored.count).map(restored.element) == layout)
  }
}

@Suite struct QueueTests {
  @Test func preservesOrderAcrossCompaction() {
    var queue = FIFOQueue<Int>()
    var popped: [Int] = []
    for value in 0..<5000 {
      queue.append(value)
      if value % 3 != 0, let first = queue.popFirst() { popped.append(first) }
    }
    #expect(queue.count == 5000 - popped.count)
    while let first = queue.popFirst() { popped.append(first) }
    #expect(popped == Array(0..<5000))
  }

  @Test func removeAllResetsPartiallyDrainedQueue() {
    var queue = FIFOQueue<Int>()
    for value in 0..<3 { queue.append(value) }
    _ = queue.popFirst()
    queue.removeAll()
    #expect(queue.isEmpty)
    queue.append(7)
    #expect(queue.first == 7)
  }
}

@Suite struct SortedTableTests {
  @Test func matchesDictionaryUnderRandomOperations() {
    var random = SplitMix64(seed: 1)
    var table = SortedTable<Int>()
    var model: [UInt64: Int] = [:]
    for step in 0..<2000 {
      let id = UInt64(step / 20) + random.below(16)
      table[id]?.negate()
      model[id]?.negate()
      if model[id] == nil, random.below(2) == 0 {
        table.insert(step, for: id)
        model[id] = step
      } else if random.below(2) == 0 {
        let removed = table.remove(id)
        let expected = model.removeValue(forKey: id)
        #expect(removed == expected)
      }
      #expect(table[id] == model[id] && table.count == model.count)
    }
    #expect(table.ids == model.keys.sorted())
  }

  @Test func reusesSlotsBehindLongLivedValue() {
    var table = SortedTable<Int>()
    for id in 0..<1000 {
      table.insert(id, for: id)
      if id > 1 { table.remove(id - 1) }
    }
    #expect(table.ids == [0, 999] && table.capacity < 16)
  }
}

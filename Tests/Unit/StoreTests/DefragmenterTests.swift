import RoostBase
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests that moving records returns memory and changes nothing that can be observed.
///
/// Debug builds overwrite freed memory immediately, so a dangling reference reads a wrong value.
@Suite struct DefragmenterTests {
  private var driver = Driver()
  private var defragmenter = Defragmenter()
  private var now = Instant(nanoseconds: 0)

  init() {
    defragmenter.minUnusedByteCount = 0
    driver.state.limits.historyRevisions = 0
  }

  /// Takes a step, and returns whether it did any work.
  @discardableResult
  private mutating func step(isBusy: Bool = false) -> Bool {
    now = now.advanced(by: .milliseconds(1))
    defragmenter.step(on: &driver.state, isBusy: isBusy, now: now)
    return defragmenter.hasWork
  }

  private mutating func finishPass() throws {
    for _ in 0..<1000 where !step() { return }
    try #require(!defragmenter.hasWork, "the pass never ends")
  }

  /// Overwrites a few keys many times, and leaves long-lived keys in every segment.
  private mutating func churn(_ rounds: Range<Int>) throws {
    for round in rounds {
      let puts = (0..<400).map { index in
        let key = index.isMultiple(of: 20) ? "cold \(round) \(index)" : "hot \(index)"
        let value = [UInt8](repeating: UInt8(round), count: 600)
        return Operation.put(Put(key: Array(key.utf8), value: value))
      }
      let code = try driver.transact(puts).code
      try #require(code == nil)
    }
  }

  @Test(.slow, arguments: [false, true])
  mutating func memoryFollowsLiveDataOnceOverwritesExpire(hasCopy: Bool) throws {
    try churn(0..<20)
    var copy = hasCopy ? driver.state : nil
    let copyHash = copy?.stateHash
    try driver.runUntilIdle()
    let chunks = driver.state.snapshotChunks()
    let needed = try ReplicatedState(chunks: chunks).memoryByteCount
    let didWork = step(isBusy: !hasCopy)
    #expect(!didWork && driver.state.memoryByteCount > 5 * needed)
    #expect(try copy.map { try ReplicatedState(chunks: $0.snapshotChunks()).stateHash } == copyHash)
    copy = nil
    try finishPass()
    let used = driver.state.memoryByteCount
    #expect(used <= needed + needed / 4)
    #expect(driver.state.snapshotChunks() == chunks)
    let didRestart = step()
    #expect(!didRestart, "an idle node must not keep moving records")
  }

  /// Regression test: memory that was freed during a pass was taken to be impossible to return.
  @Test mutating func returnsMemoryOfHistoryThatExpiresDuringPass() throws {
    defragmenter.stepCount = 50
    try churn(0..<20)
    while let deadline = driver.state.nextDeadline {
      driver.time = max(driver.time, deadline.rawValue)
      _ = try driver.apply([UInt8]())
      step()
    }
    for _ in 0..<2 { try finishPass() }
    let needed = try ReplicatedState(chunks: driver.state.snapshotChunks()).memoryByteCount
    let used = driver.state.memoryByteCount
    let didRestart = step()
    #expect(used <= needed + needed / 4 && !didRestart)
  }

  /// No segment needs to be retired, but the allocator caches the empty ones.
  @Test mutating func returnsMemoryOfDeletedKeys() throws {
    try churn(0..<10)
    _ = try driver.transact([.deleteRange(DeleteRange(.all))])
    try driver.runUntilIdle()
    try finishPass()
    #expect(driver.state.memoryByteCount == 0)
  }

  // Invariants: S7, D8.
  @Test(arguments: [1, 2, 6])
  mutating func snapshotThatStartsDuringPassIsUnaffected(stepCount: Int) async throws {
    defragmenter.stepCount = 50
    try churn(0..<4)
    try driver.runUntilIdle()
    for _ in 0..<stepCount { step() }
    #expect(defragmenter.hasWork)
    let hash = driver.state.stateHash
    let writer = Task.detached { [encoder = StateEncoder(of: driver.state)] in
      var encoder = encoder
      var decoder = StateDecoder()
      while let chunk = encoder.nextChunk() { try decoder.add(chunk) }
      return try decoder.finish().stateHash
    }
    for round in 4..<7 {
      step()
      try churn(round..<round + 1)
    }
    #expect(try await writer.value == hash)
    try finishPass()
    #expect(try ReplicatedState(chunks: driver.state.snapshotChunks()) == driver.state)
  }

  /// Regression test: a user could pin a segment with each record that it kept.
  @Test(.slow, arguments: 0..<3) mutating func returnsMemoryOfOtherTreesWithChosenSizes(
    kind: Int
  ) throws {
    let paths: [WritableKeyPath<ReplicatedState, RecordTree>] = [
      \.replyCache.replies, \.locks.names, \.keyspace.attachments,
    ]
    let keys = (0..<3000).map { UInt64($0).bigEndianBytes + repeatElement(0, count: 900) }
    for (slot, key) in keys.enumerated() {
      driver.state[keyPath: paths[kind]].setSlot(UInt32(slot), forKey: key)
    }
    for (slot, key) in keys.enumerated() where slot % 50 != 0 {
      driver.state[keyPath: paths[kind]].remove(key.span)
    }
    try finishPass()
    let tree = driver.state[keyPath: paths[kind]]
    #expect(try #require(tree.allocator).byteCount < 200_000)
    #expect(keys.compactMap(tree.slot) == Array(stride(from: 0, to: 3000, by: 50)))
  }

  /// Runs passes continually, in steps that are interleaved with writes, compaction, and copies.
  // Invariants: E4, A13, S7.
  @Test(.slow, arguments: UInt64(1)...scaled(2, full: 12))
  mutating func passesDoNotChangeBehavior(seed: UInt64) throws {
    var workload = RandomWorkload(seed: seed)
    var random = SplitMix64(seed: seed)
    let limits = seed.isMultiple(of: 2) ? StateLimits.tiny : StateLimits()
    var original = Driver(limits: limits)
    driver = Driver(limits: limits)
    defragmenter.stepCount = 9
    var watchers = [LaggingWatcher(original.state), LaggingWatcher(driver.state)]
    var copy: (state: ReplicatedState, chunks: [[UInt8]])?
    var passCount = 0
    for index in 0..<500 {
      for _ in 0..<random.below(4) where !step() && copy == nil {
        defragmenter.reset()
        if step() { passCount += 1 }
      }
      if random.chance(1, in: copy == nil ? 40 : 5) {
        #expect(copy?.state.snapshotChunks() == copy?.chunks)
        copy = copy == nil ? (driver.state, original.state.snapshotChunks()) : nil
      }
      let batch = workload.batch()
      original.time = workload.time
      driver.time = workload.time
      let replies = try original.apply(batch)
      let actual = try driver.apply(batch)
      try #require(actual == replies && driver.state.stateHash == original.state.stateHash)
      for reply in replies { workload.observe(reply) }
      var past = RangeQuery(.all)
      let oldest = original.state.oldestRevision.rawValue
      past.revision = Revision(random.draw(from: oldest...original.state.revision.rawValue))
      for query in [workload.query(), .range(past)] {
        try #require(try driver.read(query) == original.read(query), "entry \(index): \(query)")
      }
      try watchers[0].advance(on: original.state, restarts: index.isMultiple(of: 25))
      try watchers[1].advance(on: driver.state, restarts: index.isMultiple(of: 25))
    }
    #expect(driver.state.snapshotChunks() == original.state.snapshotChunks())
    #expect(watchers[0].output.bytes == watchers[1].output.bytes)
    #expect(passCount > 10 && watchers[0].output.events.count > 50)
  }
}

/// A watch on all keys and their previous values, which replays the history slowly.
private struct LaggingWatcher {
  private var table: WatchTable
  private(set) var output = WatchOutput()

  init(_ state: ReplicatedState) { table = WatchTable(state: state, byteBudget: 1 << 30) }

  mutating func advance(on state: ReplicatedState, restarts: Bool) throws {
    if restarts {
      let start = Revision(state.oldestRevision.rawValue + 1)
      var request = WatchRequest(watch: 1, range: .all, start: start)
      request.wantsPrevious = true
      try table.start(request, as: WatcherID(connection: 1, watch: 1), by: .none, on: state)
    }
    table.advance(on: state, steps: 20, into: &output)
  }
}

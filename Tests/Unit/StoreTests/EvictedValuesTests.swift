import RoostBase
@testable import RoostStore
import RoostWire
import Synchronization
import TestSupport
import Testing

/// Tests that evicting values to snapshot files doesn't change the store's behavior.
@Suite struct EvictedValuesTests {
  /// An in-memory stand-in for a node's snapshot files.
  private struct FakeSnapshotFiles {
    var contents: [LogIndex: [UInt8]] = [:]
    /// The key index of the latest snapshot.
    var keyIndex: [UInt8] = []
    /// The latest snapshot and its base snapshots.
    var retainedSnapshots: Set<LogIndex> = []
    /// A simulated page cache, in which an offset can be read without blocking after its first
    /// read.
    let pageCache = FakePageCache()

    final class FakePageCache: Sendable { let offsets = Mutex<Set<UInt64>>([]) }

    func file(_ index: LogIndex) -> ValueFile {
      let content = contents[index] ?? []
      return ValueFile(byteCount: content.count) {
        [pageCache] offset, byteCount, isBlocking in
        let isCached = pageCache.offsets.withLock { offsets in
          if isBlocking { offsets.insert(offset) }
          return offsets.contains(offset)
        }
        guard isCached, let start = Int(exactly: offset), start + byteCount <= content.count else {
          return nil
        }
        return [UInt8](content[start..<start + byteCount])
      }
    }

    /// Writes a self-contained or incremental snapshot and removes the files that are no longer
    /// needed.
    mutating func save(_ state: ReplicatedState, isSelfContained: Bool) throws -> LogIndex {
      let baseSnapshots: Set<LogIndex> =
        isSelfContained
        ? [] : retainedSnapshots.filter { state.snapshotsInUse.contains($0.rawValue) }
      var encoder = StateEncoder(of: state, basedOn: baseSnapshots)
      var keyEncoder = KeyIndexEncoder(of: state.appliedIndex, minValueSize: 3)
      var content: [UInt8] = []
      keyIndex = []
      while let chunk = encoder.nextChunk() {
        content += chunk
        keyIndex += try keyEncoder.add(chunk)
      }
      contents[state.appliedIndex] = content
      retainedSnapshots = baseSnapshots.union([state.appliedIndex])
      contents = contents.filter { retainedSnapshots.contains($0.key) }
      return state.appliedIndex
    }

    /// Evicts the values that the snapshot at `index` contains.
    func evict(
      _ state: inout ReplicatedState,
      to index: LogIndex,
      chunkSize: Int,
      all: Bool
    ) throws {
      var scanner = ValueScanner(minSize: 1, includesHistory: chunkSize.isMultiple(of: 2))
      var remaining = try #require(contents[index])[...]
      while !remaining.isEmpty, !scanner.isFinished {
        let scannedValues = try scanner.add([UInt8](remaining.prefix(chunkSize)))
        remaining = remaining.dropFirst(chunkSize)
        state.evict(scannedValues, to: file(index), of: index, all: all)
      }
    }

    /// Reloads evicted values into memory from the snapshot files that still exist.
    func reload(_ state: inout ReplicatedState, chunkSize: Int) throws {
      for index in state.snapshotsInUse.map({ LogIndex($0) }) {
        var scanner = ValueScanner(minSize: 1, withValues: true)
        var remaining = (contents[index] ?? [])[...]
        while !remaining.isEmpty, !scanner.isFinished {
          state.reload(try scanner.add([UInt8](remaining.prefix(chunkSize))), from: index)
          remaining = remaining.dropFirst(chunkSize)
        }
      }
    }

    /// Restores the latest snapshot from its key index, as a node does at startup.
    func loadFromKeyIndex() throws -> ReplicatedState {
      var decoder = StateDecoder()
      let files = Dictionary(uniqueKeysWithValues: retainedSnapshots.map { ($0, file($0)) })
      decoder.values = SnapshotValues(of: nil, in: files, minEvictedSize: 3)
      try decoder.add(keyIndex)
      return try decoder.finish()
    }

    /// Restores the state from the snapshot file at `index`.
    func load(_ index: LogIndex, minEvictedSize: Int?) throws -> ReplicatedState {
      var decoder = StateDecoder()
      let files = Dictionary(uniqueKeysWithValues: retainedSnapshots.map { ($0, file($0)) })
      decoder.values = SnapshotValues(of: index, in: files, minEvictedSize: minEvictedSize)
      try decoder.add(try #require(contents[index]))
      return try decoder.finish()
    }
  }

  // Invariants: E4, A13, S7.
  @Test(arguments: UInt64(1)...scaled(1, full: 12))
  func evictionDoesNotChangeBehavior(seed: UInt64) throws {
    var workload = RandomWorkload(seed: seed)
    var original = Driver(limits: seed % 2 == 0 ? .tiny : StateLimits())
    var evicting = original
    var files = FakeSnapshotFiles()
    var (maxEvictedBytes, reloadedBytes) = (0, 0)
    for step in 0..<900 {
      if workload.random.chance(1, in: 25), original.state.appliedIndex > .zero {
        let copy = workload.random.chance(1, in: 4) ? evicting.state : nil
        if workload.random.chance(1, in: 2) { evicting.state.prepareForEviction() }
        let index = try files.save(
          evicting.state,
          isSelfContained: workload.random.chance(1, in: 5)
        )
        let chunkSize = Int(workload.random.draw(from: 20...4000))
        let evictsAll = workload.random.chance(3, in: 4)
        try files.evict(&evicting.state, to: index, chunkSize: chunkSize, all: evictsAll)
        var position: UInt64 = 0
        while !evicting.state.defragmentHistory(from: &position, steps: 7) {}
        var nextKey: [UInt8]? = []
        while let key = nextKey { nextKey = evicting.state.defragmentKeys(from: key, steps: 7) }
        if workload.random.chance(1, in: 4) {
          let minSize = workload.random.chance(1, in: 3) ? nil : 3
          evicting.state = try files.load(index, minEvictedSize: minSize)
        } else if workload.random.chance(1, in: 4) {
          evicting.state = try files.loadFromKeyIndex()
        }
        if workload.random.chance(1, in: 4) {
          let evictedBytes = evicting.state.evictedByteCount
          try files.reload(&evicting.state, chunkSize: chunkSize)
          reloadedBytes += Int(evictedBytes - evicting.state.evictedByteCount)
        }
        #expect(evicting.state.snapshotChunks() == original.state.snapshotChunks())
        if let copy { #expect(copy.snapshotChunks() == original.state.snapshotChunks()) }
      }
      maxEvictedBytes = max(maxEvictedBytes, Int(evicting.state.evictedByteCount))
      let batch = workload.batch()
      original.time = workload.time
      evicting.time = workload.time
      let replies = try original.apply(batch)
      #expect(try evicting.apply(batch) == replies)
      #expect(evicting.output.eventBytes == original.output.eventBytes)
      try #require(evicting.state.stateHash == original.state.stateHash, "step \(step)")
      for reply in replies { workload.observe(reply) }
      let query = workload.query()
      try #require(try evicting.read(query) == original.read(query), "step \(step)")
    }
    #expect(evicting.state.snapshotChunks() == original.state.snapshotChunks())
    #expect(maxEvictedBytes > 0, "no values were evicted")
    #expect(reloadedBytes > 0, "no values were reloaded")
    let corruptValues = evicting.state.takeCorruptValues()
    #expect(corruptValues.isEmpty)
  }

  @Test func queueOperationsWorkOnEvictedValues() throws {
    var original = Driver(limits: StateLimits())
    let session = try original.openSession()
    var (evicting, files, sequence) = (original, FakeSnapshotFiles(), UInt64(0))
    // Applies a command to both stores, and then evicts all values of the second one.
    @discardableResult func run(_ command: Command) throws -> Reply {
      sequence += 1
      let reply = try original.apply(requestID(session, sequence), command)
      #expect(try evicting.apply(requestID(session, sequence), command) == reply)
      #expect(reply.code == nil && evicting.state.stateHash == original.state.stateHash)
      let index = try files.save(evicting.state, isSelfContained: true)
      try files.evict(&evicting.state, to: index, chunkSize: 100, all: true)
      #expect(evicting.state.evictedByteCount >= 300)
      return reply
    }

    let prefix = Array("q/".utf8)
    let jobs = (1...3).map { [UInt8](repeating: $0, count: 300) }
    for job in jobs { try run(.operation(.enqueue(Enqueue(prefix: prefix, value: job)))) }
    for job in jobs.prefix(2) {
      let claim = try run(.acquire(Acquire([Acquire.Target(prefix, .claim)], wait: 0)))
      var claimed: Fence?
      if case .lock(.claimed(let token, let key)) = claim {
        claimed = Fence(lock: key, token: token)
      }
      let fence = try #require(claimed)
      let options = WriteOptions(wantsPrevious: true, lifetime: .keepExisting, fence: fence)
      let delivery = try run(
        .operation(.update(Update(key: fence.lock, .append([]), options: options)))
      )
      #expect(delivery.encoded().count { $0 == job[0] } >= job.count)
      let steps: [Operation] = [
        .enqueue(Enqueue(prefix: prefix, value: job, delay: 5)), .delete(Delete(key: fence.lock)),
        .unlock(fence),
      ]
      try run(.operation(.transaction(TransactionOperation(then: steps))))
      try run(.operation(.update(Update(key: [1], .reserve(cost: 400_000, limit: 1_000_000)))))
    }
    #expect(evicting.state.snapshotChunks() == original.state.snapshotChunks())
  }

  /// Returns a state with a single key whose value is evicted.
  private func stateWithOneValue(_ files: inout FakeSnapshotFiles) throws -> ReplicatedState {
    var driver = Driver(limits: StateLimits())
    let identity = RequestIdentity.oneShot(
      OneShotID(high: 0, low: 1),
      expiry: ClusterTime(driver.time + 1_000_000_000)
    )
    let value = [UInt8](repeating: 7, count: 300)
    _ = try driver.apply(identity, .operation(.put(Put(key: [1], value: value))))
    let index = try files.save(driver.state, isSelfContained: true)
    try files.evict(&driver.state, to: index, chunkSize: 100, all: true)
    #expect(driver.state.evictedByteCount == 300)
    return driver.state
  }

  @Test func nonblockingReadReportsMissingValues() throws {
    var files = FakeSnapshotFiles()
    var state = try stateWithOneValue(&files)
    let query = Query.get(Get(key: [1])).encoded()
    var response: [UInt8] = []
    state.beginNonblockingReads()
    state.read(query.span, into: &response)
    let missing = state.endNonblockingReads()
    try #require(missing).fetch()
    response = []
    state.beginNonblockingReads()
    state.read(query.span, into: &response)
    let stillMissing = state.endNonblockingReads()
    #expect(stillMissing == nil)
    #expect(response.suffix(332).prefix(300) == [UInt8](repeating: 7, count: 300)[...])
  }

  @Test func deferredResultsIncludeEvictedValues() throws {
    var (driver, files) = (Driver(), FakeSnapshotFiles())
    driver.state.limits.pageKeys = 4
    let values = (UInt8(1)...9).map { [UInt8](repeating: $0, count: 300) }
    _ = try driver.transact(values.map { .put(Put(key: [$0[0]], value: $0)) })
    let index = try files.save(driver.state, isSelfContained: true)
    try files.evict(&driver.state, to: index, chunkSize: 1000, all: true)
    #expect(driver.state.evictedByteCount == 2700)
    let operations: [Operation] = [
      .get(Get(key: [1])), .deleteRange(DeleteRange(.all, wantsPrevious: true)),
    ]
    let reply = try driver.transact(operations)
    let operation = Operation.transaction(TransactionOperation(then: operations))
    guard case .transaction(let result) = try driver.completing(reply, to: operation),
      case .deleted(let deleted) = result.results[1]
    else { return #expect(Bool(false), "\(reply)") }
    #expect(reply.hasDeferredResults && deleted.previous.map(\.value) == values)
  }

  @Test func reloadDetectsCorruptValue() throws {
    var files = FakeSnapshotFiles()
    var state = try stateWithOneValue(&files)
    files.contents = files.contents.mapValues { content in content.map { $0 == 7 ? 8 : $0 } }
    try files.reload(&state, chunkSize: 100)
    let corruptValues = state.takeCorruptValues()
    #expect(corruptValues.map(\.key) == [[1]])
    #expect(state.evictedByteCount == 300, "the corrupt value must stay evicted")
  }

  @Test func readDetectsCorruptValue() throws {
    var files = FakeSnapshotFiles()
    var state = try stateWithOneValue(&files)
    var response: [UInt8] = []
    let query = Query.get(Get(key: [1])).encoded()
    state.read(query.span, into: &response)
    var corruptValues = state.takeCorruptValues()
    #expect(corruptValues.isEmpty)
    var corruptFiles = FakeSnapshotFiles()
    corruptFiles.contents = files.contents.mapValues { content in content.map { $0 == 7 ? 8 : $0 } }
    corruptFiles.retainedSnapshots = files.retainedSnapshots
    let index = try #require(files.retainedSnapshots.first)
    var restored = try files.load(index, minEvictedSize: nil)
    try files.evict(&restored, to: index, chunkSize: 100, all: false)
    var scanner = ValueScanner(minSize: 1)
    let scannedValues = try scanner.add(try #require(files.contents[index]))
    restored.evict(scannedValues, to: corruptFiles.file(index), of: index, all: true)
    restored.read(query.span, into: &response)
    corruptValues = restored.takeCorruptValues()
    #expect(corruptValues.map(\.key) == [[1]])
  }
}

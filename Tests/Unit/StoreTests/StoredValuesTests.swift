import RoostBase
@testable import RoostStore
import RoostWire
import Synchronization
import TestSupport
import Testing

/// A state that leaves its values to the files of snapshots says and does what one does that holds all in memory.
@Suite struct StoredValuesTests {
  /// The files of one node's snapshots, as its disk would have them.
  private struct Files {
    var contents: [LogIndex: [UInt8]] = [:]
    /// The keys of the newest snapshot.
    var keys: [UInt8] = []
    /// The newest snapshot, and those that it leans on.
    var support: Set<LogIndex> = []
    let fault = ValueFault()
    /// What was read and need not be waited for any more.
    let warm = Warm()

    final class Warm: Sendable { let places = Mutex<Set<UInt64>>([]) }

    func file(_ index: LogIndex) -> ValueFile {
      let content = contents[index] ?? []
      return ValueFile(byteCount: content.count, fault: fault) { [warm] offset, byteCount, waits in
        let isWarm = warm.places.withLock { places in
          if waits { places.insert(offset) }
          return places.contains(offset)
        }
        guard isWarm, let start = Int(exactly: offset), start + byteCount <= content.count else {
          return nil
        }
        return [UInt8](content[start..<start + byteCount])
      }
    }

    /// Writes a snapshot, which leans on earlier ones if it may, and removes the files that are of no use then.
    mutating func save(_ state: ReplicatedState, isWhole: Bool) throws -> LogIndex {
      let used: Set<LogIndex> =
        isWhole ? [] : support.filter { state.snapshotsInUse.contains($0.rawValue) }
      var writer = StateEncoder(of: state, basedOn: used)
      var keyWriter = SnapshotKeys(of: state.appliedIndex, shortestValue: 3)
      var content: [UInt8] = []
      keys = []
      while let chunk = writer.nextChunk() {
        content += chunk
        keys += try keyWriter.add(chunk)
      }
      contents[state.appliedIndex] = content
      support = used.union([state.appliedIndex])
      contents = contents.filter { support.contains($0.key) }
      return state.appliedIndex
    }

    /// Leaves the values that are in a snapshot to its file.
    func leave(
      _ state: inout ReplicatedState,
      to index: LogIndex,
      pieces: Int,
      all: Bool
    ) throws {
      var finder = ValueFinder(shortest: 1)
      var rest = try #require(contents[index])[...]
      while !rest.isEmpty, !finder.isOver {
        let found = try finder.add([UInt8](rest.prefix(pieces)))
        rest = rest.dropFirst(pieces)
        state.evict(found, to: file(index), of: index, all: all)
      }
    }

    /// Takes all values of a state back into memory that snapshots still have.
    func takeBack(_ state: inout ReplicatedState, pieces: Int) throws {
      for index in state.snapshotsInUse.map({ LogIndex($0) }) {
        var finder = ValueFinder(shortest: 1, withValues: true)
        var rest = (contents[index] ?? [])[...]
        while !rest.isEmpty, !finder.isOver {
          state.reload(try finder.add([UInt8](rest.prefix(pieces))), from: index)
          rest = rest.dropFirst(pieces)
        }
      }
    }

    /// The state of the newest snapshot, as a start makes it of the keys.
    func loadKeys() throws -> ReplicatedState {
      var reader = StateDecoder()
      let files = Dictionary(uniqueKeysWithValues: support.map { ($0, file($0)) })
      reader.values = SnapshotValues(of: nil, in: files, shortestStored: 3)
      try reader.add(keys)
      return try reader.finish()
    }

    /// The state of the newest snapshot.
    func load(_ index: LogIndex, shortestStored: Int?) throws -> ReplicatedState {
      var reader = StateDecoder()
      let files = Dictionary(uniqueKeysWithValues: support.map { ($0, file($0)) })
      reader.values = SnapshotValues(of: index, in: files, shortestStored: shortestStored)
      try reader.add(try #require(contents[index]))
      return try reader.finish()
    }
  }

  // Invariants: E4, A13, S7.
  @Test(arguments: UInt64(1)...scaled(2, full: 12))
  func aStateWithValuesInFilesIsTheSame(seed: UInt64) throws {
    var workload = RandomWorkload(seed: seed)
    var original = Driver(limits: seed % 2 == 0 ? .tiny : StateLimits())
    var lean = original
    var files = Files()
    var (storedCount, takenBackCount) = (0, 0)
    for step in 0..<900 {
      if workload.random.chance(1, in: 25), original.state.appliedIndex > .zero {
        let copy = workload.random.chance(1, in: 4) ? lean.state : nil
        if workload.random.chance(1, in: 2) { lean.state.prepareForEviction() }
        let index = try files.save(lean.state, isWhole: workload.random.chance(1, in: 5))
        let pieces = Int(workload.random.draw(from: 20...4000))
        let all = workload.random.chance(3, in: 4)
        try files.leave(&lean.state, to: index, pieces: pieces, all: all)
        var position: UInt64 = 0
        while !lean.state.defragmentHistory(from: &position, steps: 7) {}
        if workload.random.chance(1, in: 4) {
          let shortest = workload.random.chance(1, in: 3) ? nil : 3
          lean.state = try files.load(index, shortestStored: shortest)
        } else if workload.random.chance(1, in: 4) {
          lean.state = try files.loadKeys()
        }
        if workload.random.chance(1, in: 4) {
          let before = lean.state.evictedByteCount
          try files.takeBack(&lean.state, pieces: pieces)
          takenBackCount += Int(before - lean.state.evictedByteCount)
        }
        #expect(lean.state.snapshotChunks() == original.state.snapshotChunks())
        if let copy { #expect(copy.snapshotChunks() == original.state.snapshotChunks()) }
      }
      storedCount = max(storedCount, Int(lean.state.evictedByteCount))
      let batch = workload.batch()
      original.time = workload.time
      lean.time = workload.time
      let replies = try original.apply(batch)
      #expect(try lean.apply(batch) == replies)
      #expect(lean.output.eventBytes == original.output.eventBytes)
      try #require(lean.state.stateHash == original.state.stateHash, "step \(step)")
      for reply in replies { workload.learn(reply) }
      let query = workload.query()
      try #require(try lean.read(query) == original.read(query), "step \(step)")
    }
    #expect(lean.state.snapshotChunks() == original.state.snapshotChunks())
    #expect(storedCount > 0, "values were left to files")
    #expect(takenBackCount > 0, "values came back from files")
    #expect(files.fault.reason == nil)
  }

  /// A state with one key, whose value lies in a file.
  private func stateWithOneValue(_ files: inout Files) throws -> ReplicatedState {
    var driver = Driver(limits: StateLimits())
    let identity = RequestIdentity.oneShot(
      OneShotID(high: 0, low: 1),
      expiry: ClusterTime(driver.time + 1_000_000_000)
    )
    let value = [UInt8](repeating: 7, count: 300)
    _ = try driver.apply(identity, .operation(.put(Put(key: [1], value: value))))
    let index = try files.save(driver.state, isWhole: true)
    try files.leave(&driver.state, to: index, pieces: 100, all: true)
    #expect(driver.state.evictedByteCount == 300)
    return driver.state
  }

  @Test func whoMustNotWaitIsToldWhatIsMissing() throws {
    var files = Files()
    var state = try stateWithOneValue(&files)
    let query = Query.get(Get(key: [1])).encoded()
    var answer: [UInt8] = []
    state.beginNonblockingReads()
    state.read(query.span, into: &answer)
    let missing = state.endNonblockingReads()
    try #require(missing).fetch()
    answer = []
    state.beginNonblockingReads()
    state.read(query.span, into: &answer)
    let rest = state.endNonblockingReads()
    #expect(rest == nil)
    #expect(answer.suffix(332).prefix(300) == [UInt8](repeating: 7, count: 300)[...])
  }

  @Test func aValueThatComesBackDamagedIsNoticed() throws {
    var files = Files()
    var state = try stateWithOneValue(&files)
    files.contents = files.contents.mapValues { content in content.map { $0 == 7 ? 8 : $0 } }
    try files.takeBack(&state, pieces: 100)
    #expect(files.fault.reason?.contains("as it was written") == true)
    #expect(state.evictedByteCount == 300, "it stays where it is")
  }

  @Test func aDamagedValueIsNoticed() throws {
    var files = Files()
    let state = try stateWithOneValue(&files)
    var answer: [UInt8] = []
    let query = Query.get(Get(key: [1])).encoded()
    state.read(query.span, into: &answer)
    #expect(files.fault.reason == nil)
    var damaged = Files()
    damaged.contents = files.contents.mapValues { content in content.map { $0 == 7 ? 8 : $0 } }
    damaged.support = files.support
    let index = try #require(files.support.first)
    var other = try files.load(index, shortestStored: nil)
    try files.leave(&other, to: index, pieces: 100, all: false)
    var finder = ValueFinder(shortest: 1)
    let found = try finder.add(try #require(files.contents[index]))
    other.evict(found, to: damaged.file(index), of: index, all: true)
    other.read(query.span, into: &answer)
    #expect(damaged.fault.reason?.contains("as it was written") == true)
  }
}

import RoostBase
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests watch delivery against the reference model's change log.
@Suite struct WatchTests {
  /// Records the events of one watch and checks their order.
  private struct WatchRecorder {
    let request: WatchRequest
    let start: UInt64
    var changes: [WatchEvent.Change] = []
    var lastRevision: UInt64
    var isCancelled = false
    var isMidRevision = false

    mutating func record(_ event: WatchEvent) {
      if event.compactedBelow != nil {
        isCancelled = true
        return
      }
      for change in event.changes {
        // Revisions must strictly increase, unless this event continues a fragmented revision.
        #expect(change.entry.modified.rawValue > lastRevision || isMidRevision)
        changes.append(change)
      }
      #expect(event.revision.rawValue >= lastRevision)
      if event.hasMore || isMidRevision {
        #expect(Set(event.changes.map(\.entry.modified)).count <= 1)
      }
      lastRevision = event.hasMore ? event.revision.rawValue - 1 : event.revision.rawValue
      isMidRevision = event.hasMore
    }
  }

  /// The simulated watchers and their connections.
  private struct WatchClients {
    var recorders: [WatcherID: WatchRecorder] = [:]
    var unsentBytes: [UInt64: Int] = [:]
    /// The number of notifications delivered through events that several watches share.
    var groupedCount = 0

    mutating func receive(_ output: WatchOutput) throws {
      for (connection, watchCount, bytes) in output.events {
        unsentBytes[connection, default: 0] += bytes.count
        let event = try Event(decodingAll: Array(output.bytes[bytes]))
        guard case .watch(let event) = event else { continue }
        #expect(event.watches.count == watchCount && Set(event.watches).count == watchCount)
        if watchCount > 1 { groupedCount += watchCount }
        for watch in event.watches {
          recorders[WatcherID(connection: connection, watch: watch)]?.record(event)
        }
      }
    }
  }

  /// Returns the changes in the model's log that the watcher should have received.
  private static func expected(_ recorder: WatchRecorder, _ model: Model) -> [WatchEvent.Change] {
    model.log.filter { change in
      guard change.revision >= recorder.start, change.revision <= model.revision,
        change.key.isContained(in: recorder.request.range)
      else { return false }
      if change.new == nil { return !recorder.request.excludesDeletes && change.old != nil }
      return !recorder.request.excludesPuts
    }.map { change in
      let tombstone = KeyValue(
        key: change.key,
        value: [],
        revisions: (.zero, Revision(change.revision)),
        version: 0
      )
      return WatchEvent.Change(
        isRemoval: change.new == nil,
        entry: change.new?.keyValue ?? tombstone,
        previous: recorder.request.wantsPrevious ? change.old?.keyValue : nil
      )
    }
  }

  // Invariants: G1, G2, G4, G5, G8.
  @Test(arguments: UInt64(1)...scaled(1, full: 10))
  func deliversEveryChangeOnceInOrder(seed: UInt64) throws {
    var workload = RandomWorkload(seed: seed &* 77)
    var limits = ModelTests.limits
    limits.historyRevisions = 60
    limits.historyAge = 30_000_000_000
    limits.historyBytes = 1 << 20
    var driver = Driver(limits: limits)
    var model = Model(matching: ReplicatedState(limits: limits))
    var table = WatchTable(
      state: driver.state,
      byteBudget: seed % 2 == 0 ? 1500 : 1 << 20,
      fragmentByteCount: 120,
      matchLimit: seed % 3 == 0 ? 2 : 512
    )
    var clients = WatchClients()
    var output = WatchOutput()
    for step in 0..<500 {
      let batch = workload.batch()
      driver.time = workload.time
      let replies = try driver.apply(batch)
      _ = model.apply(batch, time: workload.time, hints: replies)
      for reply in replies { workload.observe(reply) }
      if workload.random.chance(1, in: 8) {
        try startRandomWatch(&workload, driver, &table, &clients, step)
      }
      if workload.random.chance(1, in: 25),
        let id = clients.recorders.keys.min(by: { $0.watch < $1.watch })
      {
        table.cancel(id)
        clients.recorders[id] = nil
      }
      if workload.random.chance(1, in: 50) {
        driver.state = try ReplicatedState(chunks: driver.state.snapshotChunks())
      }
      output.removeAll()
      table.advance(
        on: driver.state,
        steps: Int(workload.random.below(30)),
        syncedSteps: Int(workload.random.below(60)),
        into: &output
      )
      try clients.receive(output)
      flushRandomConnections(&workload, &table, &clients)
    }
    try drainAndVerify(driver, model, &table, &clients)
    // With a small budget, most watches are replayed from history individually.
    #expect(clients.groupedCount > 0 || seed % 2 == 0)
  }

  private func startRandomWatch(
    _ workload: inout RandomWorkload,
    _ driver: Driver,
    _ table: inout WatchTable,
    _ clients: inout WatchClients,
    _ step: Int
  ) throws {
    // Most watches start within the history, and the others just before or after it.
    let firstStart = max(driver.state.oldestRevision.rawValue, 4) - 4
    let startCount = driver.state.revision.rawValue + 4 - firstStart
    var request = WatchRequest(
      watch: UInt64(step),
      range: workload.range(),
      start: Revision(firstStart + workload.random.below(startCount))
    )
    request.excludesPuts = workload.random.chance(1, in: 6)
    request.excludesDeletes = workload.random.chance(1, in: 6)
    request.wantsPrevious = workload.random.chance(1, in: 2)
    let id = WatcherID(connection: UInt64(step % 3), watch: UInt64(step))
    let others = clients.recorders.keys.filter { $0.connection == id.connection }
    if let other = others.max(by: { $0.watch < $1.watch }), workload.random.chance(2, in: 3),
      let template = clients.recorders[other]?.request
    {
      // Duplicate an existing watch on this connection, possibly with another start revision.
      let start = request.start
      request = WatchRequest(watch: request.watch, range: template.range, start: start)
      request.excludesPuts = template.excludesPuts
      request.excludesDeletes = template.excludesDeletes
      request.wantsPrevious = template.wantsPrevious
    }
    request.allowsFutureStart = true
    do {
      try table.start(request, as: id, by: .none, on: driver.state)
    } catch {
      #expect(error.code == .compacted)
      #expect(request.start <= driver.state.oldestRevision)
      return
    }
    // Skip watches that have no explicit start revision, because the table hasn't processed the
    // latest entry yet.
    guard request.start > .zero else { return table.cancel(id) }
    let start = request.start.rawValue
    clients.recorders[id] = WatchRecorder(request: request, start: start, lastRevision: start - 1)
  }

  private func flushRandomConnections(
    _ workload: inout RandomWorkload,
    _ table: inout WatchTable,
    _ clients: inout WatchClients
  ) {
    for connection in UInt64(0)..<3 where workload.random.chance(1, in: 2) {
      table.didSend(clients.unsentBytes.removeValue(forKey: connection) ?? 0, on: connection)
    }
  }

  private func drainAndVerify(
    _ driver: Driver,
    _ model: Model,
    _ table: inout WatchTable,
    _ clients: inout WatchClients
  ) throws {
    var output = WatchOutput()
    // A watcher whose connection is over its budget has no work until the bytes are sent.
    for round in 0..<20_000 where table.hasWork || !clients.unsentBytes.isEmpty || round < 3 {
      for (connection, byteCount) in clients.unsentBytes {
        table.didSend(byteCount, on: connection)
      }
      clients.unsentBytes = [:]
      output.removeAll()
      table.advance(on: driver.state, into: &output)
      try clients.receive(output)
    }
    #expect(!table.hasWork)
    for recorder in clients.recorders.values {
      let expected = Self.expected(recorder, model)
      if recorder.isCancelled {
        #expect(recorder.changes == Array(expected.prefix(recorder.changes.count)))
      } else {
        #expect(recorder.changes == expected)
      }
    }
  }

  // Invariants: G3.
  @Test func progressNotificationFollowsEarlierChanges() throws {
    var driver = Driver()
    var table = WatchTable(state: driver.state)
    var request = WatchRequest(watch: 4, range: .all)
    request.wantsProgress = true
    let id = WatcherID(connection: 1, watch: 4)
    try table.start(request, as: id, by: .none, on: driver.state)
    let session = try driver.openSession()
    _ = try driver.apply(requestID(session, 1), put("a", "1"))
    var output = WatchOutput()
    table.advance(on: driver.state, into: &output)
    table.notifyProgress(into: &output)
    let events = try output.events.map { try Event(decodingAll: Array(output.bytes[$0.bytes])) }
    guard events.count == 2, case .watch(let first) = events[0],
      case .watch(let progress) = events[1]
    else { return #expect(Bool(false), "\(events)") }
    #expect(first.changes.count == 1 && progress.changes.isEmpty)
    #expect(first.revision == Revision(2) && progress.revision == Revision(2))
  }

  @Test func newestOnlyCoalescesChangesToSameKey() throws {
    var driver = Driver()
    let session = try driver.openSession()
    for sequence in UInt64(1)...9 {
      _ = try driver.apply(requestID(session, sequence), put("a", "\(sequence)"))
    }
    var table = WatchTable(state: driver.state)
    var request = WatchRequest(watch: 1, range: .all, start: Revision(1))
    request.newestOnly = true
    let id = WatcherID(connection: 1, watch: 1)
    try table.start(request, as: id, by: .none, on: driver.state)
    var output = WatchOutput()
    table.advance(on: driver.state, into: &output)
    let events = try output.events.map { try Event(decodingAll: Array(output.bytes[$0.bytes])) }
    guard case .watch(let event)? = events.first else { return #expect(Bool(false)) }
    #expect(event.changes.map { $0.entry.value } == [Array("9".utf8)])
    #expect(event.revision == Revision(10))
  }

  // Invariants: G7.
  @Test func fragmentsTransactionLargerThanByteBudget() throws {
    var driver = Driver()
    let session = try driver.openSession()
    let keys = (10..<40).map { "k\($0)" }
    let largePuts = keys.map {
      Operation.put(Put(key: Array($0.utf8), value: [UInt8](repeating: 7, count: 500)))
    }
    _ = try driver.apply(
      requestID(session, 1),
      .operation(.transaction(TransactionOperation(then: largePuts)))
    )
    var table = WatchTable(state: driver.state, byteBudget: 4000, fragmentByteCount: 1000)
    var request = WatchRequest(watch: 1, range: .all)
    request.wantsPrevious = true
    let id = WatcherID(connection: 1, watch: 1)
    try table.start(request, as: id, by: .none, on: driver.state)
    _ = try driver.apply(
      requestID(session, 2),
      .operation(.transaction(TransactionOperation(then: largePuts)))
    )
    var deliveredCount = 0
    var rounds = 0
    var lastEvent: WatchEvent?
    while rounds < 100, lastEvent?.hasMore ?? true {
      var output = WatchOutput()
      table.advance(on: driver.state, into: &output)
      // The output is bounded even though the transaction produces 30 KB of changes.
      #expect(output.bytes.count < 6000)
      for (_, _, bytes) in output.events {
        guard case .watch(let event) = try Event(decodingAll: Array(output.bytes[bytes])) else {
          continue
        }
        #expect(event.revision == Revision(3))
        deliveredCount += event.changes.count
        lastEvent = event
      }
      table.didSend(output.bytes.count, on: 1)
      rounds += 1
    }
    #expect(deliveredCount == keys.count && rounds > 5 && lastEvent?.hasMore == false)
    #expect(!table.hasWork)
  }

  // Invariants: G10.
  @Test func cancelAllRemovesConnectionWatches() throws {
    let driver = Driver()
    var table = WatchTable(state: driver.state)
    for watchID in UInt64(1)...50 {
      try table.start(
        WatchRequest(watch: watchID, range: .all),
        as: WatcherID(connection: watchID % 2, watch: watchID),
        by: .none,
        on: driver.state
      )
    }
    table.cancelAll(of: 0)
    #expect(table.count == 25)
    table.cancelAll(of: 1)
    #expect(table.count == 0 && !table.hasWork)
  }

  // Invariants: G13.
  @Test func rangeIndexFindsRangesContainingKey() {
    var random = SplitMix64(seed: 5)
    var workload = RandomWorkload(seed: 6)
    var index = RangeIndex()
    var ranges: [(id: Int, range: KeyRange)] = []
    for step in 0..<3000 {
      if random.chance(3, in: 5) {
        let range = workload.range()
        ranges.append((step, range))
        index.insert(range, id: step)
      } else if !ranges.isEmpty {
        let victim = ranges.remove(at: Int(random.below(UInt64(ranges.count))))
        index.remove(victim.range, id: victim.id)
      }
      guard step % 10 == 0 else { continue }
      let key = workload.key()
      var matches: [Int] = []
      index.forEach(containing: key) { id in
        matches.append(id)
        return true
      }
      #expect(
        matches.sorted() == ranges.filter { key.isContained(in: $0.range) }.map { $0.id }.sorted()
      )
      #expect(index.count == ranges.count)
    }
  }

  /// Regression test: the index stored the bounds, so each size of them pinned other segments.
  @Test func groupIndexDoesNotGrowWithSizesOfBounds() throws {
    let state = ReplicatedState()
    var table = WatchTable(state: state)
    for id in 1...50 as ClosedRange<UInt64> {
      let range = KeyRange(prefix: Array(repeating: 1, count: 16 * Int(id)))
      let request = WatchRequest(watch: id, range: range, start: .zero)
      try table.start(request, as: WatcherID(connection: 1, watch: id), by: .none, on: state)
    }
    #expect(table.groups.count == 50)
    #expect(try #require(table.groups.openGroups.allocator).byteCount <= 64 << 10)
  }

  /// Regression test: priorities were hashed from the IDs, so a client could make the tree a list.
  @Test(arguments: [false, true]) func rangeIndexStaysShallowInAnyOrder(sortsByHash: Bool) {
    let ids = (0..<2000).sorted { sortsByHash ? StateHash.mix($0) < StateHash.mix($1) : $0 < $1 }
    let ranges = ids.indices.map { KeyRange(prefix: UInt64($0).bigEndianBytes) }
    var index = RangeIndex()
    for (id, range) in zip(ids, ranges) { index.insert(range, id: Int(id)) }
    #expect(index.height <= 15)
    for (id, range) in zip(ids, ranges).dropLast(100) { index.remove(range, id: Int(id)) }
    #expect(index.count == 100 && index.height <= 9)
  }
}

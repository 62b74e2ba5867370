import RoostBase
@testable import RoostStore
import RoostWire
import Testing

/// Tests the reads whose cost depends on the size of the history.
@Suite struct HistoryReadTests {
  private var driver = Driver()

  private static func key(_ index: Int) -> [UInt8] { Array("k\(100_000 + index)".utf8) }

  /// Writes the keys in one revision.
  private mutating func write(_ indices: some Sequence<Int>) throws {
    let puts = indices.map { Operation.put(Put(key: Self.key($0), value: [])) }
    let command = Command.operation(.transaction(TransactionOperation(then: puts)))
    let code = try driver.applyOneShot(command, as: .none).code
    try #require(code == nil)
  }

  /// Records the revisions that each watch receives in one turn.
  private func advance(_ table: inout WatchTable, _ received: inout [UInt64: [UInt64]]) throws {
    var output = WatchOutput()
    table.advance(on: driver.state, into: &output)
    for (connection, _, bytes) in output.events {
      table.didSend(bytes.count, on: connection)
      guard case .watch(let event) = try Event(decodingAll: Array(output.bytes[bytes])) else {
        continue
      }
      for watch in event.watches {
        received[watch, default: []] += event.changes.map(\.entry.modified.rawValue)
      }
    }
  }

  // Invariants: G1.
  @Test mutating func laggingWatchersSharePassOverHistory() throws {
    for _ in 0..<10 { try write(0..<500) }
    var table = WatchTable(state: driver.state)
    var received: [UInt64: [UInt64]] = [:]
    // The watchers arrive in batches, each of which starts behind the scan.
    for index in 0..<200 {
      let range = KeyRange(from: Self.key(2 * index), to: Self.key(2 * index) + [0])
      let start = Revision(UInt64(5 - index / 50))
      let request = WatchRequest(watch: UInt64(index), range: range, start: start)
      let id = WatcherID(connection: UInt64(index % 3), watch: request.watch)
      try table.start(request, as: id, by: .none, on: driver.state)
      if index % 50 == 49 { try advance(&table, &received) }
    }
    try write(0..<500)
    var turnCount = 0
    while table.hasWork, turnCount < 100 {
      try advance(&table, &received)
      turnCount += 1
    }
    // Separate passes would take about 1,000 turns.
    #expect(turnCount < 60)
    for index in UInt64(0)..<200 { #expect(received[index] == Array((5 - index / 50)...12)) }
  }

  @Test mutating func watcherContinuesAloneAfterOverflowingSharedScan() throws {
    try write(0..<5000)
    var scan = HistoryScan()
    let changes = driver.state.keyspace.changes
    scan.add(0, range: .all, from: changes.firstPosition)
    for slot in 1...8 {
      scan.add(slot, range: KeyRange(prefix: Self.key(1000 + slot)), from: changes.firstPosition)
    }
    scan.advance(on: changes, steps: 1 << 20, minWatcherCount: 8)
    var wide = scan.lookahead(of: 0)
    var narrow = scan.lookahead(of: 1)
    let positions = Array(changes.firstPosition..<changes.nextPosition)
    let candidates = positions.map { wide.nextCandidate(from: $0) }
    #expect(candidates == positions)
    let matches = [0, 1002].map { narrow.nextCandidate(from: positions[$0]) }
    #expect(matches == [positions[1001], changes.nextPosition])
  }

  @Test mutating func countsPastRevisionWithoutScanningAfterManyChanges() throws {
    try write(0..<1000)
    let revision = driver.state.revision
    func query(of range: KeyRange, offset: UInt64) -> Query {
      var counting = RangeQuery(range)
      counting.revision = revision
      counting.countOnly = true
      return .keyCount(counting, offset: offset)
    }
    try write(1000..<9000)
    var count: Int64 = 0
    var offset: UInt64 = 0
    var queryCount = 0
    repeat {
      let reply = try driver.read(query(of: .all, offset: offset), as: .none)
      guard case .inspection(.keyCount(let nextOffset, let term)) = reply else {
        return #expect(Bool(false), "\(reply)")
      }
      count += term
      offset = nextOffset
      queryCount += 1
      try write([10_000 + queryCount])
    } while offset > 0
    #expect(count == 1000 && queryCount == 2)
    // A small range is cheaper to scan.
    let range = KeyRange(from: Self.key(995), to: Self.key(1005))
    let reply = try driver.read(query(of: range, offset: 0), as: .none)
    #expect(reply == .page(Page(revision: revision, count: 5, next: nil, entries: [])))
  }
}

import RoostBase
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests that no events are lost or duplicated when delivery takes several calls.
///
/// Delivery is split across calls when there are many watches or the changes are large.
@Suite struct WatchRoundTests {
  private struct Fixture {
    var driver = Driver()
    var table: WatchTable
    var session = SessionID.zero
    var sequence: UInt64 = 0
    var credential = Credential.none
    var received: [UInt64: [WatchEvent]] = [:]

    init(fragmentByteCount: Int = 1 << 18) throws {
      table = WatchTable(
        state: driver.state,
        fragmentByteCount: fragmentByteCount,
        matchLimit: 16
      )
      session = try driver.openSession(ttl: 1_000_000)
    }

    mutating func run(_ operation: Operation) throws {
      sequence += 1
      _ = try driver.apply(requestID(session, sequence, acked: sequence), .operation(operation))
    }

    mutating func watch(_ watchID: UInt64, start: UInt64 = 0, on connection: UInt64? = nil) throws {
      var request = WatchRequest(watch: watchID, range: .all, start: Revision(start))
      request.allowsFutureStart = true
      try table.start(
        request,
        as: WatcherID(connection: connection ?? watchID % 2, watch: watchID),
        by: credential,
        on: driver.state
      )
    }

    /// Advances the table once and returns the number of watch notifications that it produced.
    mutating func advance(steps: Int) throws -> Int {
      var output = WatchOutput()
      table.advance(on: driver.state, steps: steps, syncedSteps: steps, into: &output)
      for (connection, _, bytes) in output.events {
        table.didSend(bytes.count, on: connection)
        guard case .watch(let event) = try Event(decodingAll: Array(output.bytes[bytes])) else {
          throw Failure(.malformed)
        }
        for watch in event.watches { received[watch, default: []].append(event) }
      }
      return output.events.reduce(0) { $0 + $1.watchCount }
    }

    func values(_ watch: UInt64) -> [[UInt8]] {
      received[watch, default: []].flatMap { $0.changes.map { $0.entry.value } }
    }
  }

  private func put(_ key: UInt8, _ value: [UInt8]) -> Operation {
    .put(Put(key: [key], value: value))
  }

  @Test(.slow) func userWithManyWatchesDoesNotHoldUpAnotherUsersEvents() throws {
    var fixture = try Fixture()
    fixture.driver = try Driver.withAuthEnabled()
    fixture.credential = try fixture.driver.setUser("anna", ["admin"])
    for watchID in UInt64(1)...500 { try fixture.watch(watchID, on: watchID) }
    fixture.credential = .admin
    try fixture.watch(0, on: 0)
    let values = (UInt8(0)..<100).map { [$0] }
    for value in values {
      _ = try fixture.driver.applyOneShot(.operation(put(1, value)), as: .admin)
    }
    var eventCount = 0
    while fixture.values(0) != values { eventCount += try fixture.advance(steps: 1000) }
    #expect(eventCount < 5000, "the other watches have 50,000 changes to receive")
    while fixture.table.hasWork { _ = try fixture.advance(steps: 1000) }
    #expect((1...500).allSatisfy { fixture.values($0) == values })
  }

  // Invariants: G5, G13.
  @Test func notifiesManyWatchersIncrementally() throws {
    var fixture = try Fixture()
    for watchID in UInt64(0)..<1000 { try fixture.watch(watchID, on: watchID) }
    try fixture.run(put(1, [1]))
    try fixture.run(put(1, [2]))
    var calls = 0
    repeat {
      #expect(try fixture.advance(steps: 100) <= 200)
      calls += 1
      if calls == 7 {
        // Adding and canceling watches mid-round must not cause gaps or duplicates.
        try fixture.watch(5000)
        try fixture.watch(5001, start: 3)
        fixture.table.cancel(WatcherID(connection: 999, watch: 999))
        try fixture.watch(5003, start: 4)
      }
    } while fixture.table.hasWork
    #expect(calls > 20)
    for watchID in UInt64(0)..<999 { #expect(fixture.values(watchID) == [[1], [2]]) }
    #expect(fixture.values(5000) == [] && fixture.values(5001) == [[2]])
    #expect(fixture.values(5003) == [])
    try fixture.run(put(1, [3]))
    repeat { _ = try fixture.advance(steps: 100) } while fixture.table.hasWork
    #expect(fixture.values(5003) == [[3]] && fixture.values(0) == [[1], [2], [3]])
    #expect(
      fixture.values(5000) == [[3]],
      "a new watch must start after the revisions that are still being delivered"
    )
  }

  @Test func sendsOneEventForIdenticalWatchesOnSameConnection() throws {
    var fixture = try Fixture()
    for watchID in UInt64(1)...9 { try fixture.watch(watchID, on: watchID % 3) }
    var request = WatchRequest(watch: 12, range: .all)
    request.wantsPrevious = true
    let id = WatcherID(connection: 0, watch: 12)
    try fixture.table.start(request, as: id, by: .none, on: fixture.driver.state)
    try fixture.run(put(1, [1]))
    #expect(try fixture.advance(steps: 1000) == 10)
    for watchID in UInt64(1)...9 {
      let group = (UInt64(1)...9).filter { $0 % 3 == watchID % 3 }
      #expect(fixture.received[watchID]?.map(\.watches) == [group])
    }
    #expect(fixture.received[12]?.map(\.watches) == [[12]], "expected a separate event")
    #expect((UInt64(1)...9).allSatisfy { fixture.values($0) == [[1]] })
  }

  @Test func limitsWatchesPerEvent() throws {
    var fixture = try Fixture()
    for watchID in UInt64(0)..<1000 { try fixture.watch(watchID, on: 1) }
    for value in UInt8(1)...3 {
      try fixture.run(put(1, [value]))
      // Cancel some watches in the middle of each group, then add new ones.
      for watchID in UInt64(0)..<1000 where watchID % 7 == UInt64(value) {
        fixture.table.cancel(WatcherID(connection: 1, watch: watchID))
      }
      for watchID in UInt64(1000)..<1050 {
        try fixture.watch(watchID + 100 * UInt64(value), start: UInt64(value) + 1, on: 1)
      }
      repeat { _ = try fixture.advance(steps: 20) } while fixture.table.hasWork
    }
    let maxGroupSize = fixture.received.values.flatMap { $0 }.map(\.watches.count).max()
    #expect(maxGroupSize == WatchTable.WatchGroup.memberLimit)
    for watchID in UInt64(0)..<1000 {
      let expected = [[0, 1, 2, 3], [], [0, 1], [0, 1, 2]] as [[UInt8]]
      let caseIndex = watchID % 7 == 0 || watchID % 7 > 3 ? 0 : Int(watchID % 7)
      #expect(fixture.values(watchID) == expected[caseIndex].filter { $0 > 0 }.map { [$0] })
    }
    for firstValue in UInt8(1)...3 {
      for watchID in UInt64(1000)..<1050 {
        #expect(
          fixture.values(watchID + 100 * UInt64(firstValue)) == (firstValue...3).map { [$0] }
        )
      }
    }
  }

  // Invariants: G5.
  @Test func groupedWatchSkipsChangesBeforeStartRevision() throws {
    var fixture = try Fixture()
    try fixture.watch(1, on: 1)
    try fixture.watch(2, start: 3, on: 1)
    try fixture.watch(3, start: 5, on: 1)
    try fixture.watch(4, on: 1)
    for value in UInt8(1)...3 { try fixture.run(put(1, [value])) }
    repeat { _ = try fixture.advance(steps: 1000) } while fixture.table.hasWork
    #expect(fixture.values(1) == [[1], [2], [3]] && fixture.values(4) == [[1], [2], [3]])
    #expect(fixture.values(2) == [[2], [3]] && fixture.values(3) == [])
    #expect(fixture.received[1]?.map(\.watches) == [[1, 4]])
    try fixture.run(put(1, [4]))
    _ = try fixture.advance(steps: 1000)
    #expect(fixture.received[3]?.map(\.watches) == [[1, 2, 3, 4]])
  }

  // Invariants: G10.
  @Test func watchCancelledDuringDeliveryReceivesNoEvents() throws {
    var fixture = try Fixture()
    for watchID in UInt64(0)..<40 { try fixture.watch(watchID, on: watchID / 4) }
    try fixture.run(put(1, [1]))
    // The step limit is too small to notify all matching watches.
    var notifiedCount = try fixture.advance(steps: 3)
    #expect(notifiedCount < 40 && fixture.table.hasWork)
    let unnotified = (UInt64(0)..<40).filter { fixture.received[$0] == nil }
    let cancelled = unnotified.filter { $0 % 4 == 1 || $0 / 4 == unnotified[0] / 4 }
    for watchID in cancelled {
      fixture.table.cancel(WatcherID(connection: watchID / 4, watch: watchID))
    }
    // The new watch reuses a slot that was freed when a group was removed.
    try fixture.watch(77, start: 3, on: unnotified[0] / 4)
    repeat { notifiedCount += try fixture.advance(steps: 3) } while fixture.table.hasWork
    #expect(notifiedCount == 40 - cancelled.count)
    for watchID in UInt64(0)..<40 {
      #expect(fixture.values(watchID) == (cancelled.contains(watchID) ? [] : [[1]]))
    }
    #expect(fixture.values(77) == [])
  }

  @Test func deliversMultiKeyRevisionAtomicallyToAllWatchers() throws {
    var fixture = try Fixture()
    for watchID in UInt64(0)..<60 { try fixture.watch(watchID) }
    let puts = (UInt8(0)..<40).map { put($0, [$0]) }
    try fixture.run(.transaction(TransactionOperation(compares: [], then: puts, otherwise: [])))
    try fixture.run(put(1, [99]))
    repeat { _ = try fixture.advance(steps: 37) } while fixture.table.hasWork
    let expected = (UInt8(0)..<40).map { [$0] } + [[99]]
    for watchID in UInt64(0)..<60 {
      #expect(fixture.values(watchID) == expected)
      #expect(fixture.received[watchID]?.allSatisfy { !$0.hasMore } == true)
    }
  }

  // Invariants: G4.
  @Test func compactionDuringDeliveryCancelsWatchesAndReportsOldestRevision() throws {
    var fixture = try Fixture()
    for watchID in UInt64(0)..<100 { try fixture.watch(watchID) }
    try fixture.run(put(1, [1]))
    _ = try fixture.advance(steps: 40)
    try fixture.run(put(1, [2]))
    fixture.sequence += 1
    let compact = Command.compact(fixture.driver.state.revision)
    _ = try fixture.driver.apply(requestID(fixture.session, fixture.sequence), compact)
    _ = try fixture.driver.apply([UInt8]())
    // One call doesn't have the budget to move both groups to replay.
    _ = try fixture.advance(steps: 50)
    #expect(fixture.table.groups.count == 1)
    repeat { _ = try fixture.advance(steps: 50) } while fixture.table.hasWork
    for watchID in UInt64(0)..<100 {
      let events = fixture.received[watchID, default: []]
      #expect(events.last?.compactedBelow == Revision(4))
      #expect([[], [[1]]].contains(fixture.values(watchID)))
    }
    #expect(fixture.table.count == 0)
  }

  // Invariants: G7.
  @Test func fragmentsLargeRevisionAcrossCalls() throws {
    var fixture = try Fixture(fragmentByteCount: 300)
    try fixture.watch(1)
    let puts = (UInt8(0)..<20).map { put($0, [UInt8](repeating: $0, count: 100)) }
    try fixture.run(.transaction(TransactionOperation(compares: [], then: puts, otherwise: [])))
    var calls = 0
    repeat {
      #expect(try fixture.advance(steps: 12) <= 4)
      calls += 1
    } while fixture.table.hasWork
    let events = fixture.received[1, default: []]
    #expect(calls > 4 && events.count > 4)
    #expect(events.dropLast().allSatisfy { $0.hasMore } && events.last?.hasMore == false)
    #expect(events.allSatisfy { $0.revision == Revision(2) })
    #expect(fixture.values(1).map { $0[0] } == Array(0..<20))
  }

  // Invariants: G7.
  @Test func sendsFinalFragmentWhenRemainingChangesDoNotMatch() throws {
    var fixture = try Fixture(fragmentByteCount: 300)
    try fixture.table.start(
      WatchRequest(watch: 1, range: KeyRange(from: [0], to: [4])),
      as: WatcherID(connection: 1, watch: 1),
      by: .none,
      on: fixture.driver.state
    )
    let puts = (UInt8(0)..<20).map { put($0, [UInt8](repeating: $0, count: 100)) }
    try fixture.run(.transaction(TransactionOperation(compares: [], then: puts, otherwise: [])))
    repeat { _ = try fixture.advance(steps: 12) } while fixture.table.hasWork
    let events = fixture.received[1, default: []]
    #expect(fixture.values(1).map { $0[0] } == Array(0..<4))
    #expect(events.last?.hasMore == false && events.last?.revision == Revision(2))
  }

  // Invariants: G10.
  @Test func cleansUpClosedConnectionIncrementally() throws {
    var fixture = try Fixture()
    for watchID in UInt64(0)..<2000 { try fixture.watch(watchID) }
    fixture.table.cancelAll(of: 0)
    #expect(fixture.table.count > 1500 && fixture.table.hasWork)
    try fixture.run(put(1, [1]))
    repeat { _ = try fixture.advance(steps: 500) } while fixture.table.hasWork
    #expect(fixture.table.count == 1000)
    for watchID in UInt64(0)..<1000 where watchID % 2 == 1 {
      #expect(fixture.values(watchID) == [[1]])
    }
  }

  // Invariants: G3.
  @Test func sendsProgressNotificationsIncrementally() throws {
    var fixture = try Fixture()
    for watchID in UInt64(0)..<3000 {
      // Use distinct ranges so that the watches aren't grouped.
      let suffix = watchID.bigEndianBytes[6...]
      var request = WatchRequest(watch: watchID, range: KeyRange(prefix: [7] + suffix))
      request.wantsProgress = watchID % 2 == 0
      try fixture.table.start(
        request,
        as: WatcherID(connection: 1, watch: watchID),
        by: .none,
        on: fixture.driver.state
      )
    }
    try fixture.run(put(1, [1]))
    _ = try fixture.advance(steps: 100)
    var output = WatchOutput()
    fixture.table.notifyProgress(into: &output)
    #expect(output.events.count < 1000)
    var count = output.events.count
    while fixture.table.hasWork { count += try fixture.advance(steps: 500) }
    #expect(count == 1500)
    #expect(fixture.received.values.allSatisfy { $0.map { $0.revision } == [Revision(2)] })
  }

  // Invariants: G11, U3.
  @Test func revokingPermissionCancelsWatchWithoutLeakingChanges() throws {
    var fixture = try Fixture()
    _ = try fixture.driver.applyOneShot(
      .user(.setAuthEnabled(true, initialAdmin: .admin)),
      as: .none
    )
    fixture.credential = try fixture.driver.setUser("anna", ["read"])
    let bert = try fixture.driver.setUser("bert", ["write"])
    try fixture.watch(1)
    try fixture.watch(2, start: 2)
    _ = try fixture.driver.applyOneShot(.operation(put(1, [1])), as: bert)
    repeat { _ = try fixture.advance(steps: 100) } while fixture.table.hasWork
    _ = try fixture.driver.setUser("anna", ["read other/"])
    _ = try fixture.driver.applyOneShot(.operation(put(1, [2])), as: bert)
    repeat { _ = try fixture.advance(steps: 100) } while fixture.table.hasWork
    for watchID in UInt64(1)...2 {
      #expect(fixture.values(watchID) == [[1]])
      #expect(fixture.received[watchID]?.last?.compactedBelow == .zero)
    }
    #expect(fixture.table.count == 0)
  }
}

import RoostBase
import RoostCodec
import RoostWire
@testable import RoostServer
import Testing

@Suite struct ConnectionTableTests {
  private var table = ConnectionTable()
  private var steps = StepQueue()

  private mutating func add(
    _ event: Admission.Event = .didIdentifyClient,
    unsentBytes: Int = 0
  ) -> ConnectionID {
    let id = table.add(
      Connection(admission: .inbound(until: .ms(1)), codec: .undecided, source: .network)
    )
    #expect(table.handle(.didStartReading(until: .ms(2)), on: id) == .moveCharge(to: .strangers))
    _ = table.handle(event, on: id)
    table[id].outbox.append { $0 += repeatElement(0, count: unsentBytes) }
    return id
  }

  private mutating func sends() -> [ConnectionID] {
    steps.drain().compactMap { if case .send(let id) = $0 { id } else { nil } }
  }

  @Test mutating func reusedSlotInvalidatesOldID() {
    let old = add()
    table.remove(old)
    let new = add()
    #expect(new.slot == old.slot)
    #expect(!table.contains(old))
    #expect(table.ids(in: 0..<table.slotCount) == [new])
  }

  @Test mutating func handshakeQueueSkipsEstablishedAndClosedConnections() {
    let open = add()
    let closed = add()
    let silent = add()
    _ = table.handle(.didAdmit(AccountID(index: 9), nil), on: open)
    table.remove(closed)
    #expect(table.pendingHandshakes.first == silent && table.pendingHandshakes.last == silent)
    #expect(table.handle(.didRevoke(until: .ms(3)), on: open) == .moveCharge(to: .strangers))
    #expect(table.pendingHandshakes.last == open)
  }

  @Test mutating func queuesStayBoundedUnderConnectionChurn() {
    let longLived = add()
    for _ in 0..<100 { table.remove(add()) }
    #expect(table.pendingHandshakes.last == longLived)
    #expect(table.pendingHandshakes.first == longLived)
  }

  @Test mutating func flushesEachConnectionOnceWithMembersFirst() {
    let client = add()
    let closed = add()
    let member = add(.didIdentifyMember(NodeID(2), PeerEvidence()))
    for id in [client, closed, member, client] { table.scheduleFlush(id) }
    table.remove(closed)
    table.sendDirty(into: &steps, workLimit: 4 << 20)
    #expect(sends() == [member, client])
    table.scheduleFlush(client)
    table.sendDirty(into: &steps, workLimit: 4 << 20)
    #expect(sends() == [client])
  }

  @Test mutating func limitsConnectionsReceivingWatchEventsPerTurn() {
    let ids = (0...3).map { _ in add(unsentBytes: 1) }
    for id in ids + ids { table.markEventsPending(id) }
    table.sendEvents(into: &steps, limit: 3)
    #expect(sends() == ids.dropLast())
    table.sendEvents(into: &steps, limit: 3)
    #expect(sends() == ids.suffix(1))
    #expect(!table.hasPendingSends)
  }

  @Test mutating func anotherUserCannotReplaceSessionRoute() {
    let owner = add()
    let other = add()
    let session = SessionID(2)
    table.route(session, of: 1, to: owner, credential: .none)
    table.route(session, of: 2, to: other, credential: .none)
    #expect(table.route(for: session, of: 1)?.connection == owner)
  }

  @Test mutating func sessionRouteFollowsLatestConnection() {
    let old = add()
    let new = add()
    let session = SessionID(1)
    for id in [old, new] { table.route(session, to: id, credential: .none) }
    table.remove(old)
    #expect(table.route(for: session)?.connection == new)
    table.remove(new)
    #expect(table.route(for: session)?.connection == nil)
  }

  @Test mutating func evictsOldestSessionRouteWhenLimitIsExceeded() {
    let id = add()
    for number in 1...UInt64(ConnectionTable.maxSessionsPerConnection + 1) {
      table.route(SessionID(number), to: id, credential: .none)
    }
    #expect(table.route(for: SessionID(1))?.connection == nil)
    #expect(table.route(for: SessionID(2))?.connection == id)
  }
}

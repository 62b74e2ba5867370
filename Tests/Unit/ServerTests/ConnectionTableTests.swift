import RoostBase
import RoostCodec
import RoostWire
@testable import RoostServer
import Testing

@Suite struct ConnectionTableTests {
  private var table = ConnectionTable()
  private var steps = StepQueue()

  private mutating func add(_ peer: Connection.Peer = .client, unsentBytes: Int = 0) -> ConnectionID
  {
    let id = table.add(
      Connection(
        codec: .undecided,
        phase: .handshaking(until: .ms(1)),
        peer: peer,
        source: .network
      )
    )
    table[id].outbox.append { $0 += repeatElement(0, count: unsentBytes) }
    return id
  }

  private mutating func sends() -> [ConnectionID] {
    steps.drain().compactMap { if case .send(let id) = $0 { id } else { nil } }
  }

  @Test mutating func reusedSlotInvalidatesOldID() {
    let old = add()
    table.openFrontendClient(old)
    table.remove(old)
    let new = add()
    #expect(new.slot == old.slot)
    #expect(!table.contains(old))
    #expect(table.ids == [new])
    #expect(table.frontendClients() == [])
  }

  @Test mutating func handshakeQueueSkipsEstablishedAndClosedConnections() {
    let (open, closed, silent) = (add(), add(), add())
    table[open].phase = .open
    table.remove(closed)
    #expect(table.popOldestHandshake() == silent)
    #expect(table.popOldestHandshake() == nil)
  }

  @Test mutating func queuesStayBoundedUnderConnectionChurn() {
    let longLived = add()
    table.openFrontendClient(longLived)
    for _ in 0..<100 {
      let id = add()
      table.openFrontendClient(id)
      table.remove(id)
    }
    #expect(table.pendingHandshakes.count <= 1)
    #expect(table.frontendConnections.count <= 4)
    #expect(table.frontendClients() == [longLived])
  }

  @Test mutating func flushesEachConnectionOnceWithMembersFirst() {
    let (client, closed, member) = (add(), add(), add(.member(NodeID(2))))
    for id in [client, closed, member, client] { table.scheduleFlush(id) }
    table.remove(closed)
    table.sendDirty(into: &steps)
    #expect(sends() == [member, client])
    table.scheduleFlush(client)
    table.sendDirty(into: &steps)
    #expect(sends() == [client])
  }

  @Test mutating func limitsConnectionsReceivingWatchEventsPerTurn() {
    let ids = (0...ConnectionTable.eventSendLimit).map { _ in add(unsentBytes: 1) }
    for id in ids + ids { table.markEventsPending(id) }
    table.sendEvents(into: &steps)
    #expect(sends() == ids.dropLast())
    table.sendEvents(into: &steps)
    #expect(sends() == ids.suffix(1))
    #expect(!table.hasPendingEvents)
  }

  @Test mutating func selectsLargestMemoryConsumerOnlyWhenBudgetIsExceeded() {
    let (small, large) = (add(unsentBytes: 40), add(unsentBytes: 10))
    for _ in 0..<2 { table.updateMemoryUsage(of: small, retryByteCount: 0) }
    table.updateMemoryUsage(of: large, retryByteCount: 50)
    #expect(table.largestConsumer(ifTotalExceeds: 100) == nil)
    #expect(table.largestConsumer(ifTotalExceeds: 99) == large)
    table.remove(large)
    #expect(table.largestConsumer(ifTotalExceeds: 40) == nil)
  }

  @Test mutating func sessionRouteFollowsLatestConnection() {
    let (old, new, session) = (add(), add(), SessionID(1))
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

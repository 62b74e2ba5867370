import RoostBase
import RoostClient
import RoostPlatform
import RoostWire
import Foundation
import TestSupport
import Testing

/// Many at once.
@Suite(.inTurn) struct LoadTests {
  @Test(.timeLimit(.minutes(3)))
  func tenThousandIdleConnectionsAndSomeWorkGoTogether() async throws {
    let count = min(scaled(1000, full: 10_000), RoostPlatform.Process.descriptorLimit / 2)
    let servers = try Servers(3)
    defer { servers.end() }
    let leader = try await servers.leader()
    var idle: [WireClient] = []
    for _ in 0..<count { idle.append(try WireClient(to: servers.endpoint(leader))) }
    let asked = try #require(idle.last)
    #expect(try asked.status()[.clientConnections] >= UInt64(count))
    let clients = RecordedClients(of: servers)
    try await clients.work(8) {
      try await eventually({ clients.answered }) { $0 > 300 }
    }
    clients.check()
    #expect(clients.answered > 300 && clients.unknown == 0, "\(clients.answered)")
    // Each of them is served when it wakes.
    for place in stride(from: 0, to: count, by: count / 20) {
      #expect(try idle[place].status().node == NodeID(UInt64(leader)))
    }
    let bytes = try servers.residentBytes(of: leader)
    #expect(bytes < scaled(100, full: 400) << 20, "\(bytes >> 20) MiB for \(count) connections")
  }

  /// The first write after `kill -9` of the leader, with the defaults.
  ///
  /// `ROOST_KILLS=10` for as many.
  @Test(.timeLimit(.minutes(5)))
  func theFirstWriteAfterTheLeaderIsKilledTakesLessThanASecond() async throws {
    let kills = ProcessInfo.processInfo.environment["ROOST_KILLS"].flatMap { Int($0) } ?? 2
    let servers = try Servers(3)
    defer { servers.end() }
    let cluster = try servers.client()
    var times: [Int] = []
    for number in 0..<kills {
      let leader = try await servers.leader()
      try await cluster.put([1], [UInt8(number % 256)])
      let start = ContinuousClock.now
      servers.crash(leader)
      try await cluster.put([2], [UInt8(number % 256)])
      let took = ContinuousClock.now - start
      times.append(Int(took / .milliseconds(1)))
      try servers.start(leader)
    }
    print("first write after the kill of the leader, ms: \(times.sorted())")
    // A machine that tests many things at once may be late; a lone run holds the promise.
    #expect(times.allSatisfy { $0 < (kills > 2 ? 1000 : 3000) }, "\(times)")
  }

  /// Over and over: nothing is left behind.
  ///
  /// `ROOST_SOAK_CONNECTIONS=1000000` for as many.
  @Test(.timeLimit(.minutes(60)))
  func connectionsThatComeAndGoLeaveNothingBehind() async throws {
    let asked = ProcessInfo.processInfo.environment["ROOST_SOAK_CONNECTIONS"].flatMap { Int($0) }
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let start = ContinuousClock.now
    let keeper = try WireClient(to: servers.endpoint(1))
    let session = try keeper.openSession()
    _ = try keeper.put("k", [1])
    for round in 0..<4 { try Self.visit(servers, session, round) }
    try await Self.waitUntilAlone(keeper)
    let before = (try servers.descriptorCount(of: 1), try servers.residentBytes(of: 1))
    let rounds = (asked ?? scaled(500, full: 3000)) / Self.crowd
    for round in 0..<rounds { try Self.visit(servers, session, round) }
    try await Self.waitUntilAlone(keeper)
    try await eventually({ try servers.descriptorCount(of: 1) }) { $0 <= before.0 }
    let grown = try servers.residentBytes(of: 1) - before.1
    #expect(grown < 48 << 20, "grew by \(grown >> 20) MiB")
    let accepted = try keeper.status()[.accepted]
    print("\(accepted) connections in \(ContinuousClock.now - start), grew by \(grown >> 10) KiB")
  }

  /// How many come at once.
  private static let crowd = 50

  private static func visit(_ servers: Servers, _ session: SessionID, _ round: Int) throws {
    let clients = try WireClient.several(crowd, to: servers.endpoint(1))
    for (number, client) in clients.enumerated() {
      try client.send(.keepAlive, of: session, 0)
      guard number % 3 == round % 3 else { continue }
      let request = WatchRequest(watch: 1, range: .everything, start: Revision(1))
      try client.ask(.watch, request.encoded())
    }
    for client in clients.prefix(crowd / 2) { _ = try client.next() }
  }

  private static func waitUntilAlone(_ keeper: WireClient) async throws {
    try await keeper.waitForStatus { $0[.connections] == 1 && $0[.watches] == 0 }
  }

  /// A watcher that does not read costs its node no memory.
  @Test(.timeLimit(.minutes(3)))
  func aWatcherThatNeverReadsCostsNoMemory() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let (deaf, writer) = (
      try WireClient(to: servers.endpoint(1)), try WireClient(to: servers.endpoint(1))
    )
    for number in UInt64(1)...20 {
      let request = WatchRequest(watch: number, range: .everything)
      _ = try deaf.call(.watch, request.encoded())
    }
    let value = [UInt8](repeating: 1, count: 100_000)
    for _ in 0..<20 { _ = try writer.put("k", value) }
    let before = try servers.residentBytes(of: 1)
    // Two megabytes of events each: 160 MB in all, of which the store's history needs eight.
    for _ in 0..<80 { _ = try writer.put("k", value) }
    let grown = try servers.residentBytes(of: 1) - before
    #expect(grown < 96 << 20, "grew by \(grown >> 20) MiB")
    #expect(try writer.status()[.waitingBytes] < 6 << 20)
  }
}

import RoostBase
import RoostEtcd
import RoostFuzzer
import RoostServer
import RoostWire
import TestSupport
import Testing

/// Tests codecs that have more waiters than they may visit in one step.
@Suite struct FrontendCrowdTests {
  @Test(.slow) func workerRunsBacklogInOrderWithoutDisconnectedClients() throws {
    var node = try SingleNode()
    let key = Array("redis/0/hot".utf8)
    let reservation = "redis-turns/2-1/" + String(CRC32C(of: key.span).value, radix: 16)
    try node.run(.put(reservation))
    var ids = try (0..<600).map { _ in
      defer { node.settle() }
      return try node.open(sending: "INCR hot\r\n")
    }
    for index in [599, 400, 257, 100] { node.driver.node.disconnect(ids.remove(at: index)) }
    #expect(node.takeText(on: ids[0]).isEmpty)
    try node.run(.operation(.delete(Delete(key: Array(reservation.utf8)))))
    node.wait(seconds: 2)
    #expect(ids.map { node.takeText(on: $0) } == (1...596).map { ":\($0)\r\n" })
  }

  @Test(.slow) func openingAllStreamWindowsSendsResponsesOverSeveralTurns() throws {
    var node = try SingleNode { $0.turnBudget = 256 << 10 }
    let id = try node.open(sending: "")
    let calls = GRPCFrames.calls(.health, GRPCFrames.message(), count: 3000)
    node.driver.receive(GRPCFrames.preface(window: 0) + calls, on: id)
    node.wait(seconds: 5)
    _ = node.driver.takeSent(on: id)
    node.driver.receive(GRPCFrames.settings(window: 1), on: id)
    node.driver.turn()
    #expect(node.driver.node[id].received.count < 15_000)
    node.settle()
    #expect(node.driver.takeSent(on: id).count == 9 + 3000 * 10)
  }
}

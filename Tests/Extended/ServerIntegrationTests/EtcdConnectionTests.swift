import RoostBase
@testable import RoostEtcd
import RoostServer
import RoostWire
import Testing

/// Tests the behavior of gRPC connections that depends on the server's turns and timers.
@Suite struct EtcdConnectionTests {
  private static func ping(flags: UInt8 = 0) -> [UInt8] {
    [0, 0, 8, 6, flags] + [UInt8](repeating: 0, count: 12)
  }

  private func connect(to node: inout SingleNode) throws -> ConnectionID {
    let id = try node.open(sending: "")
    node.driver.receive(GRPCFrames.preface(window: 1 << 20), on: id)
    node.settle()
    return id
  }

  @Test(arguments: [true, false])
  func shutdownAnswersCallsInFlightUntilPingIsAcknowledged(acknowledges: Bool) throws {
    var node = try SingleNode()
    let ids = try EtcdMethod.allCases.map { _ in try connect(to: &node) }
    node.driver.server.beginShutdown()
    for _ in 0..<5 { node.driver.turn(after: .milliseconds(20)) }
    let newcomer = try connect(to: &node)
    #expect(node.driver.closed == [newcomer] && node.takeText(on: newcomer) == "")
    for (id, method) in zip(ids, EtcdMethod.allCases) {
      #expect(!node.driver.server.isStopped)
      #expect(node.driver.takeSent(on: id).suffix(17) == Self.ping())
      node.driver.receive(GRPCFrames.calls(method, GRPCFrames.message()), on: id)
      if acknowledges { node.driver.receive(Self.ping(flags: 1), on: id) }
      node.settle()
      let refusal = "\0\0\u{4}\u{3}\0\0\0\0\u{1}\0\0\0\u{7}"
      let response = node.takeText(on: id)
      #expect(method.isServerStreaming ? response.contains("status\u{2}14") : response == refusal)
    }
    node.driver.turn(after: .seconds(acknowledges ? 0 : 1))
    #expect(node.driver.server.isStopped)
  }
}

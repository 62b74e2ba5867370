import RoostBase
import RoostCodec
import RoostHTTP
import RoostReplica
import RoostStore
@testable import RoostEtcd
@testable import RoostSimulation
@testable import RoostServer
import RoostWire
import Testing

/// Tests the behavior of etcd connections that depends on the server's turns and timers.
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

  @Test(arguments: Set([false, InjectedBug.canInject]))
  func answersOverlappingProgressRequestsInOrderDuringWrites(hasBug: Bool) throws {
    let network = try ServerNetwork(configure: { $0.frontends = [.etcd] })
    try network.createCluster()
    let follower = network[3]
    if hasBug { InjectedBug.inject(.frontend(.progressGoesBackward), into: &follower.server) }
    let writer = try network.connect(to: 1).id
    let accepted = follower.server.didAccept(from: .loopback)
    let id = try #require(accepted)
    var channel = SimulatedGRPCChannel(streamWindow: 65_535, token: nil)
    let stream = channel.open("Watch/Watch")
    var create = ProtobufMessage()
    create.add(1, bytes: Array("k".utf8))
    channel.send(create.wrapped(inField: 1), on: stream, isLast: false)
    for turn in 0..<60 {
      for _ in 0..<3 where turn % 10 == 3 {
        channel.send(ProtobufMessage().wrapped(inField: 3), on: stream, isLast: false)
      }
      network.write(channel.takeOutput(), to: 3, over: id)
      network.write(.frame(.request, 1, network.request(.put("k")).encoded()), to: 1, over: writer)
      try network.run(for: network.turnInterval)
    }
    var revisions: [Revision] = []
    var notificationCount = 0
    for case .message(_, let response) in try channel.receive(follower.output[id] ?? []) {
      revisions.append(try response.message(1).revision(3))
      if response.integer(2) == .max { notificationCount += 1 }
    }
    #expect((revisions != revisions.sorted()) == hasBug, "\(revisions)")
    #expect(notificationCount == 18)
  }

  @Test(arguments: [1, 3] as [UInt64])
  func revocationReportsItsOwnRevisionDespiteLaterWrite(node: UInt64) throws {
    let network = try ServerNetwork(configure: { $0.frontends = [.http(routes: [.etcdGateway])] })
    try network.createCluster()
    try network.execute(.grantNamedLease(id: 7, ttl: 600_000))
    func post(_ path: String, _ body: String) throws -> ConnectionID {
      let accepted = network[node].server.didAccept(from: .loopback)
      let id = try #require(accepted)
      let head = "POST /v3/\(path) HTTP/1.1\r\nHost: localhost\r\nContent-Length: \(body.count)"
      network.write(Array("\(head)\r\n\r\n\(body)".utf8), to: node, over: id)
      return id
    }
    var ids = [try post("kv/put", #"{"key":"aw==","lease":7}"#)]
    try network.run(for: .seconds(1))
    ids += [try post("lease/revoke", #"{"ID":7}"#), try post("kv/put", #"{"key":"bA=="}"#)]
    try network.run(for: .seconds(1))
    let responses = ids.map { String(decoding: network[node].output[$0] ?? [], as: UTF8.self) }
    for revision in 2...4 {
      #expect(responses.count { $0.contains(#""revision":"\#(revision)""#) } == 1)
    }
  }

  @Test(arguments: [true, false])
  func shutdownServesCallsInFlightUntilPingIsAcknowledged(acknowledges: Bool) throws {
    let network = try ServerNetwork(configure: { $0.frontends = [.etcd] })
    try network.createCluster()
    let node = network[2]
    func connect() throws -> ConnectionID {
      let accepted = node.server.didAccept(from: .loopback)
      let id = try #require(accepted)
      network.write(GRPCFrames.preface(window: 65_535), to: 2, over: id)
      try network.run(for: .milliseconds(50))
      return id
    }
    let methods = [.put] + EtcdMethod.allCases.filter(\.isServerStreaming)
    let ids = try methods.map { _ in try connect() }
    node.server.beginShutdown()
    try network.run(for: .seconds(3))
    let newcomer = try connect()
    #expect(!node.server.hasConnection(newcomer) && node.output[newcomer] == nil)
    for (id, method) in zip(ids, methods) {
      #expect(!node.server.isStopped)
      #expect(node.output[id, default: []].suffix(17) == Self.ping())
      let calls = GRPCFrames.calls(method, GRPCFrames.message(GRPCFrames.field(1, "k")))
      network.write(calls + (acknowledges ? Self.ping(flags: 1) : []), to: 2, over: id)
      try network.run(for: .milliseconds(150))
      let text = String(decoding: node.output[id, default: []], as: UTF8.self)
      #expect(text.contains("status\u{2}14") == method.isServerStreaming)
    }
    #expect(network[1].state.status.keys == 1)
    if !acknowledges { try network.run(for: .seconds(2)) }
    #expect(node.server.isStopped)
  }

  @Test func stoppingNodeRefusesOnlyCallsThatHadNoEffect() throws {
    let message = GRPCFrames.message(GRPCFrames.field(1, "k"))
    var node = try SingleNode()
    let ids = try (0..<3).map { _ in try connect(to: &node) }
    for id in ids.prefix(2) {
      node.driver.receive(GRPCFrames.calls(.lock, message), on: id)
      node.wait(seconds: 1)
    }
    node.driver.server.replica.policy.beginShutdown()
    node.driver.server.context.node.isStopping = true
    node.driver.receive(GRPCFrames.calls(.put, message), on: ids[2])
    node.settle()
    #expect(node.takeText(on: ids[2]).hasSuffix("\0\0\u{4}\u{3}\0\0\0\0\u{1}\0\0\0\u{7}"))
    // The holder's lease expires, so the waiter reads the queue again.
    node.wait(seconds: 60)
    #expect(node.takeText(on: ids[1]).contains("status\u{2}14"))
  }

  @Test func onlyIdleConnectionGetsHourToLogIn() throws {
    var node = try SingleNode(users: ["app": ["write a"]])
    let unfinished: [[UInt8]] = [
      Self.ping(), Self.ping().dropLast(), [0, 0, 1, 1, 0, 0, 0, 0, 1, 0x83],
      GRPCFrames.calls(.authenticate, [0]), GRPCFrames.calls(.put, [0, 0]).dropLast(),
    ]
    let spare = try connect(to: &node)
    let others = try unfinished.map { _ in try connect(to: &node) }
    node.wait(seconds: 40)
    node.driver.blockedConnections = [others[0]]
    for (id, bytes) in zip(others, unfinished) { node.driver.receive(bytes, on: id) }
    node.driver.receive(Self.ping(), on: spare)
    node.wait(seconds: 3)
    #expect(node.driver.closed.isEmpty)
    node.wait(seconds: 3)
    #expect(node.driver.closed == others)
    node.driver.turn(after: .seconds(3550))
    #expect(node.driver.server.hasConnection(spare))
    node.wait(seconds: 11)
    #expect(!node.driver.server.hasConnection(spare))
  }

  @Test func spareConnectionsAreEvictedForUsers() throws {
    var node = try SingleNode(users: ["app": ["write a"]]) { $0.connectionLimit = 20 }
    for _ in 0..<30 { _ = try connect(to: &node) }
    node.wait(seconds: 10)
    let users = try (0..<10).map { _ in try node.connect(as: "app") }
    #expect(users.allSatisfy(node.driver.server.hasConnection) && node.driver.closed.count > 20)
  }
}

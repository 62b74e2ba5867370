import RoostBase
import RoostFuzzer
import RoostRaft
import RoostReplica
@testable import RoostServer
import RoostWire
import TestSupport
import Testing

/// Tests that no turn answers, wakes, or visits a whole crowd of requests or connections.
@Suite struct CrowdTests {
  /// A reason for requests to wait, and the event that ends all of their waits at once.
  enum Wait: CaseIterable {
    case confirmedReads, failedReads, heldReads, watches
    case failedProposals, lostForwards, heldWrites, clusterStatus
  }

  private static let crowdSize = 12_000

  private static func requests(_ wait: Wait, count: Int, at time: ClusterTime) -> [UInt8] {
    (1...UInt64(count)).flatMap { number -> [UInt8] in
      switch wait {
      case .confirmedReads, .failedReads, .heldReads: return .gets("k")
      case .watches: return .frame(.watch, 1, WatchRequest(watch: number, range: .all).encoded())
      case .clusterStatus: return .frame(.clusterStatus, 1)
      case .failedProposals, .lostForwards, .heldWrites:
        let expiry = ClusterTime(time.rawValue + 30_000_000_000)
        let identity = RequestIdentity.oneShot(OneShotID(high: 1, low: number), expiry: expiry)
        return .frame(.request, 1, Request(identity, .put("k")).encoded())
      }
    }
  }

  // Invariants: I4.
  @Test(.slow, arguments: Wait.allCases)
  func answersWaitingRequestsOverSeveralTurns(wait: Wait) throws {
    let network = try ServerNetwork()
    try network.createCluster()
    let node: UInt64 = [.heldReads, .heldWrites, .lostForwards].contains(wait) ? 2 : 1
    // The simulated disks have very small segments.
    network[1].server.replica.proposals.batch.maxChunkByteCount = 1000
    let (clientCount, total) = wait == .clusterStatus ? (100, 1600) : (8, Self.crowdSize)
    let clients = try (0..<clientCount).map { _ in try network.connect(to: node).id }
    // A deferred query has left the replica, and waits for its connection's share of a turn.
    func waitingCount() -> Int {
      let flows = clients.map { network[node].server.connections[$0].flow }
      let isDeferralCheap = wait == .clusterStatus
      return flows.reduce(0) {
        $0 + $1.window.requestCount - (isDeferralCheap ? 0 : $1.deferredQueries.count)
      }
    }
    network.frozen = Set([1, 2, 3]).subtracting([node])
    while [.heldReads, .heldWrites].contains(wait), network[node].consensus.leader != .zero {
      try network.run(for: .milliseconds(10))
    }
    let time = network[node].server.clusterTime
    let bytes = Self.requests(wait, count: total / clientCount, at: time)
    for client in clients { network.write(bytes, to: node, over: client) }
    network.turnInterval = .microseconds(100)
    try network.run(for: .milliseconds(30))
    try #require(waitingCount() == total)

    if [.confirmedReads, .watches, .clusterStatus].contains(wait) { network.frozen = [] }
    network.turnInterval = .milliseconds(5)
    var remaining = total
    var largestStep = 0
    try network.run(for: .seconds(2)) { _ in
      largestStep = max(largestStep, remaining - waitingCount())
      remaining = waitingCount()
    }
    #expect(remaining == 0 && largestStep <= total / 2)
  }

  // Invariants: I4.
  @Test(arguments: ["timeouts", "shutdown"])
  func visitsConnectionsOverSeveralTurns(purpose: String) throws {
    var node = try SingleNode { $0.turnBudget = 16 << 10 }
    let preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\u{4}\0\0\0\0\0"
    let crowd = try (0..<64).map { _ in try node.open(sending: purpose == "shutdown" ? preface : "")
    }
    node.settle()
    for id in crowd { _ = node.driver.takeSent(on: id) }
    func visitedCount() -> Int {
      crowd.count { node.driver.closed.contains($0) || !node.driver.node[$0].received.isEmpty }
    }
    if purpose == "shutdown" {
      node.driver.server.beginShutdown()
      // The notifications that this turn queues are sent in the next one.
      node.driver.turn()
    }
    node.driver.turn(after: .seconds(purpose == "shutdown" ? 0 : 6))
    #expect((1...32).contains(visitedCount()))
    for _ in 0..<8 { node.driver.turn() }
    #expect(visitedCount() == 64)
  }

  @Test(arguments: [nil, "monitor", "root"])
  func livenessProbeGetsMinimalStatus(token: String?) throws {
    var node = try SingleNode(users: token == nil ? [:] : ["monitor": ["monitor"]])
    let id = try node.connect(as: token)
    node.driver.receive(.frame(.status, 0) + .frame(.status, 1), on: id)
    node.settle()
    let replies = try node.takeFrames(.reply, on: id)
    let statuses = try replies.map { try NodeStatus(decodingAll: $0) }
    #expect(statuses.map(\.members.count) == [0, 1] && replies[0].count < 160)
    #expect(statuses.map(\.leader) == [NodeID(1), NodeID(1)])
  }

  @Test(arguments: [false, true])
  func repeatsProbeReplyWhileRequestIsArriving(hasProbed: Bool) throws {
    var node = try SingleNode(users: [:])
    let id = try node.connect(as: nil)
    if hasProbed { node.driver.receive(.frame(.status, 0), on: id) }
    node.settle()
    _ = try node.takeFrames(.reply, on: id)
    let request = node.frame(.put("k", byteCount: 1000))
    // A client that stops sending gets nothing, because that would count as its progress.
    for part in [request[..<100], request[100..<200], []] {
      node.driver.receive(Array(part), on: id)
      node.settle()
      node.wait(seconds: 2)
      #expect(try node.takeFrames(.reply, on: id).count == (hasProbed && !part.isEmpty ? 1 : 0))
    }
  }

  @Test func repeatsProbeReplyWhileRequestWindowIsFull() throws {
    var node = try SingleNode { $0.maxRequestsInFlight = 1 }
    let id = try node.connect()
    node.driver.node.isDiskStalled = true
    let request = node.frame(.put("k"))
    node.driver.receive(.frame(.status, 0) + request, on: id)
    node.settle()
    _ = try node.takeFrames(.reply, on: id)
    node.wait(seconds: 1)
    #expect(try node.takeFrames(.reply, on: id).count >= 3)
  }
}

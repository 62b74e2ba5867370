import RoostBase
import RoostClientCore
import RoostWire
import Testing

/// Tests that a client stays only on a node that is current, however it reaches the cluster.
@Suite struct NodeSelectionTests {
  private typealias Node = ScriptedCluster.Node

  @Test func clientMovesOnlyToBetterNode() throws {
    let rows: [(nodes: [Node], end: Int)] = [
      ([.cutOff, .current, .current], 1), ([.stuck, .stuck, .current], 2),
      ([.behind, .cutOff, .current], 2), ([.behind, .frozen, .current], 2),
      ([.cutOff, .cutOff, .behind], 2), ([.current, .current, .current], 0),
      ([.behind, .behind, .behind], 0), ([.behind, .cutOff, .frozen], 0),
      ([.cutOff, .cutOff, .cutOff], 0),
    ]
    for (nodes, end) in rows {
      for (endpoints, writes) in [(3, false), (3, true), (1, false), (1, true)] {
        let name: Comment = "\(nodes), \(endpoints) endpoints, writes: \(writes)"
        var cluster = ScriptedCluster(harness: .init(endpoints: endpoints) { $0.failsFast = false })
        try cluster.watch()
        cluster.nodes = nodes
        try cluster.run(seconds: 6, writing: writes)
        #expect(cluster.watchedNodes.last == end, name)
        let count = cluster.links.values.count { nodes[$0] != .frozen }
        try cluster.run(seconds: 20, writing: false)
        #expect(cluster.watchedNodes == (end == 0 ? [0] : [0, end]), name)
        #expect(cluster.isStale == (nodes[end] != .current), name)
        let limit = nodes[end] == .current ? 0 : 9
        #expect(cluster.links.values.count { nodes[$0] != .frozen } - count <= limit, name)
        cluster.nodes = [.current, .current, .current]
        try cluster.run(seconds: 2, writing: false)
        #expect(!cluster.isStale, name)
      }
    }
  }

  @Test func newWatchIsInterruptedOnlyIfNodeIsStillCutOff() throws {
    for node in [Node.current, .cutOff] {
      var cluster = ScriptedCluster(harness: .init(endpoints: 1))
      cluster.nodes = [.cutOff, .cutOff, .cutOff]
      _ = cluster.harness.call(.status(endpoint: 0))
      try cluster.run(seconds: 1, writing: false)
      cluster.nodes = [node, node, node]
      try cluster.watch()
      let wasInterrupted = cluster.harness.effects.notices.contains {
        if case .watch(_, .interruption(.some)) = $0 { true } else { false }
      }
      #expect(wasInterrupted == (node == .cutOff), "\(node)")
    }
  }

  @Test func callsLeaveUnlessTheyAreForOneNode() throws {
    let read = CallKind.query(.linearizable, .status)
    let rows: [(node: Node, call: CallKind, connections: Int)] = [
      (.behind, read, 2), (.stuck, read, 2), (.cutOff, read, 2), (.stuck, .command(.keepAlive), 2),
      (.cutOff, .status(endpoint: 0), 1),
    ]
    for (node, call, connections) in rows {
      for endpoints in [1, 3] {
        var cluster = ScriptedCluster(harness: .init(endpoints: endpoints))
        cluster.nodes[0] = node
        let id = cluster.harness.call(call)
        try cluster.run(seconds: 1, writing: false)
        #expect(cluster.harness.result(of: id) == .replied(Reply.done.encoded()), "\(node) \(call)")
        #expect(cluster.links.count == connections, "\(node) \(call)")
      }
    }
    var hasty = ScriptedCluster(harness: .init(endpoints: 1))
    try hasty.run(seconds: 2, writing: true)
    hasty.nodes[0] = .behind
    let id = hasty.harness.call(read, within: .milliseconds(50))
    try hasty.run(seconds: 1, writing: true)
    #expect(hasty.harness.result(of: id) == .replied(Reply.done.encoded()))
    var embedded = ScriptedCluster(
      harness: .init(endpoints: 1) { $0.opensSpareConnections = false }
    )
    try embedded.watch()
    embedded.nodes[0] = .cutOff
    try embedded.run(seconds: 3, writing: true)
    #expect(embedded.isStale && embedded.links.count == 1)
  }

  @Test(arguments: [false, true])
  func connectionIsReplacedOnceItsWritesHaveHadTimeToFinish(isAnswered: Bool) throws {
    var harness = ClientMachineHarness(endpoints: 1)
    let id = harness.put()
    let old = try harness.accept()
    harness.deliverStatus(lag: .seconds(9), on: old)
    let spare = try harness.accept()
    harness.deliverStatus(on: spare)
    _ = try harness.takeFrames()
    let next = harness.put()
    #expect(harness.effects.sends.isEmpty && harness.effects.closes.isEmpty)
    if isAnswered {
      harness.deliverReply(id, .done, on: old)
    } else {
      harness.advanceTime(.seconds(1))
    }
    #expect(harness.effects.closes == [old])
    harness.effects.sends.removeAll { $0.link != spare }
    let sent = try harness.takeFrames().filter { $0.kind == .request }.map {
      CallID($0.correlation)
    }
    #expect(sent == (isAnswered ? [next] : [id, next]))
  }
}

/// Three nodes that respond according to their condition.
///
/// If the client has one endpoint, each new connection reaches the next node.
private struct ScriptedCluster {
  enum Node { case current, behind, stuck, cutOff, frozen }

  var harness: ClientMachineHarness
  var nodes = [Node.current, .current, .current]
  var links: [LinkID: Int] = [:]
  /// The nodes that have accepted the watch, in order.
  var watchedNodes: [Int] = []

  var isStale: Bool {
    for case .watch(_, .interruption(let reason)) in harness.effects.notices.reversed() {
      return reason != nil
    }
    return false
  }

  mutating func watch() throws {
    let request = WatchRequest(watch: 0, range: .all, start: Revision(2))
    _ = harness.machine.watch(request, now: harness.now, into: &harness.effects)
    try run(seconds: 1, writing: false)
  }

  mutating func run(seconds: Int, writing: Bool) throws {
    for step in 0..<seconds * 10 {
      if writing, step % 5 == 0 { _ = harness.put() }
      while !harness.effects.connects.isEmpty || !harness.effects.sends.isEmpty { try respond() }
      harness.advanceTime(.milliseconds(100))
    }
  }

  private mutating func respond() throws {
    for (link, endpoint) in exchange(&harness.effects.connects, with: []) {
      let node = harness.machine.reports.count == 1 ? links.count % 3 : endpoint
      links[link] = node
      guard nodes[node] != .frozen else { continue }
      var hello = ClientEffects()
      harness.machine.didConnect(link, now: harness.now, into: &hello)
      harness.deliverHello(from: node, on: link)
    }
    for (link, bytes) in exchange(&harness.effects.sends, with: []) {
      var input = bytes.span
      while let header = try FrameHeader.next(in: &input, bodyLimit: 1 << 21) {
        _ = try input.readBytes(header.bodyByteCount)
        respond(to: header, on: link, from: try #require(links[link]))
      }
    }
  }

  private mutating func respond(to header: FrameHeader, on link: LinkID, from index: Int) {
    let id = CallID(header.correlationID)
    let node = nodes[index]
    switch (header.kind, node) {
    case (_, .frozen), (.query, .behind), (.cancelWatch, _): break
    case (.status, _) where header.correlationID == 0:
      let lag = Duration.seconds(node == .current ? 0 : 9)
      harness.deliverStatus(canServe: node == .current || node == .behind, lag: lag, on: link)
    case (.status, _): harness.deliverReply(id, .done, on: link)
    case (_, .stuck): harness.deliverReply(id, .failure(Failure(.replicaTooStale)), on: link)
    case (.watch, _):
      watchedNodes.append(index)
      harness.deliverReply(id, .watching(from: Revision(2)), on: link)
    case (_, .cutOff): harness.deliverReply(id, .failure(Failure(.noQuorum)), on: link)
    default: harness.deliverReply(id, .done, on: link)
    }
  }
}

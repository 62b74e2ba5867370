import RoostBase
import RoostCodec
import RoostFuzzer
import RoostReplica
@testable import RoostServer
import RoostStore
import RoostWire
import TestSupport
import Testing

/// A script for clients that make a node hold memory.
///
/// All bytes exist before the measurement starts, so that only the node's memory grows.
struct LedgerScenario {
  enum Action {
    /// Opens a connection, to which the following actions apply.
    case connect
    case send([UInt8])
    /// Lets the client read this many more bytes. At first, it reads everything.
    case read(Int)
    /// Passes copies of a watch event to the codec, because real writes would also grow the log.
    case events([UInt8], count: Int)
    case waitOneSecond
    case disconnect
    /// Keeps all later writes in progress.
    case stallDisk
  }

  /// The growth that needs no charge, which covers the node's reusable queues and buffers.
  static let slack = 48 << 10

  let name: String
  /// The growth that shows that the node holds the state, instead of having rejected the requests.
  let minGrowth: Int
  var writes: [Command] = []
  /// The input of a frontend client that prepares the store.
  var setup: [UInt8] = []
  /// Whether the node has a leader, without which each request stays in progress.
  var hasLeader = true
  let actions: [Action]

  /// Creates a scenario in which each of several clients connects and then performs the actions.
  init(_ name: String, kilobytes: Int, clients: Int = 1, _ actions: [Action]) {
    self.name = name
    minGrowth = kilobytes << 10
    self.actions = (0..<clients).flatMap { _ in [.connect] + actions }
  }

  func after(_ writes: Command...) -> Self {
    var scenario = self
    scenario.writes = writes
    return scenario
  }

  func after(requests: [UInt8]) -> Self {
    var scenario = self
    scenario.setup = requests
    return scenario
  }

  var withoutLeader: Self {
    var scenario = self
    scenario.hasLeader = false
    return scenario
  }

  /// Records the holders that the scenario uses, which also allocates the process's lazy globals.
  func survey(into census: inout HolderCensus) throws {
    var node = try makeNode()
    var turn = 0
    perform(on: &node) { server, id in
      turn += 1
      guard turn < 48 || turn % 8 == 0 else { return }
      for id in [id] + server.connections.workers.values where server.hasConnection(id) {
        census.visit(server.connections[id])
      }
    }
  }

  /// Compares the heap with the ledger after every turn.
  func check() throws {
    var node = try makeNode()
    let initialCharge = node.server.totalCharge
    var peak = 0
    var worst = (growth: 0, charge: 0)
    let meter = HeapMeter()
    perform(on: &node) { server, _ in
      let growth = meter.growth
      let charge = server.totalCharge - initialCharge
      peak = max(peak, growth)
      if growth - 2 * charge > worst.growth - 2 * worst.charge { worst = (growth, charge) }
    }
    #expect(peak >= minGrowth, "\(name): only \(peak) bytes were held")
    #expect(worst.growth <= 2 * worst.charge + Self.slack, "\(name): \(worst)")
  }

  private func makeNode() throws -> InMemoryNode {
    guard hasLeader else { return ServerDriver(voters: [1, 2, 3]).node }
    var node = try SingleNode()
    for write in writes { try node.run(write) }
    if !setup.isEmpty { node.driver.receive(setup, on: try node.open(sending: "")) }
    // The first watch and the first frontend write allocate tables that all clients share.
    let watch = WatchRequest(watch: 1, range: KeyRange(prefix: [255]))
    _ = try node.exchange(.frame(.watch, 1, watch.encoded()), on: node.connect())
    _ = try node.open(sending: "SET first 1 EX 999\r\n")
    node.wait(seconds: 1)
    for id in node.driver.node.sockets.keys { node.driver.node[id].unsent = [] }
    node.driver.server.releaseTurnBuffers()
    return node.driver.node
  }

  private func perform(on node: inout InMemoryNode, observe: (inout Server, ConnectionID) -> Void) {
    var id = ConnectionID(token: 0)
    for action in actions {
      var delay = Duration.microseconds(1)
      switch action {
      case .connect: id = node.connect(from: .loopback)
      case .send(let bytes): node[id].unsent = bytes[...]
      case .read(let byteCount): node[id].readLimit = byteCount
      case .events(let event, let count):
        for _ in 0..<count {
          node.server.deliver(.event(session: 0), event.span, on: id, canRunCodec: false)
        }
        observe(&node.server, id)
      case .waitOneSecond: delay = .seconds(1)
      case .disconnect: node.disconnect(id)
      case .stallDisk: node.isDiskStalled = true
      }
      var unsentCount: Int
      repeat {
        unsentCount = node[id].unsent.count
        node.turn(after: delay)
        delay = .microseconds(1)
        node[id].readLimit -= node[id].received.count
        node[id].received = []
        node.server.releaseTurnBuffers()
        // The server does this once per second.
        if node.server.hasConnection(id) { node.server.measureTables(of: id) }
        observe(&node.server, id)
      } while node.server.nextDeadline <= node.now || node[id].unsent.count < unsentCount
    }
  }
}

extension Server {
  fileprivate var totalCharge: Int {
    memory.ledger.bufferByteCount + memory.ledger.stateByteCount
      + memory.ledger[.strangers].stateByteCount
      + memory.ledger[.newcomers].stateByteCount
  }

  /// Frees the buffers that every turn reuses, whose size doesn't depend on the number of clients.
  fileprivate mutating func releaseTurnBuffers() {
    if effects.isEmpty { effects = ReplicaEffects() }
    scratchOutput = CodecOutput()
  }
}

extension [LedgerScenario.Action] {
  /// Sends a request's first byte, then up to its middle, and then all but its last byte.
  static func sendingPartly(_ bytes: [UInt8]) -> Self {
    [0..<1, 1..<bytes.count / 2, bytes.count / 2..<bytes.count - 1].map {
      .send([UInt8](bytes[$0]))
    }
  }

  /// Sends a request and reads nothing, one byte, half of `byteCount`, and the rest of it.
  static func readingPartly(_ byteCount: Int, after request: [UInt8]) -> Self {
    [.read(0), .send(request), .read(1), .read(byteCount / 2), .read(byteCount / 2 - 1)]
  }
}

extension Command {
  /// Returns a transaction that creates `count` numbered keys.
  static func puts(_ prefix: String, count: Int, byteCount: Int = 1) -> Command {
    let value = [UInt8](repeating: 97, count: byteCount)
    let puts = (0..<count).map {
      Operation.put(Put(key: Array("\(prefix)\($0)".utf8), value: value))
    }
    return .operation(.transaction(TransactionOperation(then: puts)))
  }
}

extension [UInt8] {
  /// Returns a watch event in which `key` changes `changeCount` times.
  static func event(
    for watches: [UInt64],
    key: String = "k",
    changeCount: Int = 1,
    hasMore: Bool = false
  ) -> [UInt8] {
    let revision = Revision(9)
    let entry = KeyValue(
      key: Array(key.utf8),
      value: [1],
      revisions: (revision, revision),
      version: 1
    )
    let changes = (0..<changeCount).map { _ in WatchEvent.Change(isRemoval: false, entry: entry) }
    let event = WatchEvent(watches: watches, revision: revision, hasMore: hasMore, changes: changes)
    return Event.watch(event).encoded()
  }

  func times(_ count: Int) -> [UInt8] { (0..<count).flatMap { _ in self } }
}

extension String {
  func times(_ count: Int) -> String { String(repeating: self, count: count) }
}

import RoostBase
import RoostReplica
import RoostServer
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

/// Compares the quotas of the replicated tables with the memory that is allocated.
@Suite struct TableMemoryTests {
  private struct Scenario {
    let name: String
    /// The total size of the names and small replies, which only a limit on each one bounds.
    var unmeteredByteCount = 0
    let fill: (inout SingleNode) throws -> Void
  }

  /// The growth that needs no charge, which covers the first segment of a few size classes.
  private static let slack = 256 << 10
  private static let count = 2000

  /// Returns the memory that a table's capacity assumes for each unit.
  private static func unitByteCount(of resource: Resource) -> Int {
    switch resource {
    case .sessions, .oneShotBytes: (resource.quotaPerUnit ?? 0) / 16
    case .locks, .oneShots, .storedReplyBytes: (resource.quotaPerUnit ?? 0) / 8
    // The footprint includes them.
    case .leases: 0
    }
  }

  private static func scenarios(for resource: Resource) -> [Scenario] {
    switch resource {
    case .sessions:
      [0, 256].map { size in
        Scenario(name: "labels of \(size)", unmeteredByteCount: count * size) {
          _ = try $0.openSessions(count, labelByteCount: size)
        }
      }
    case .leases:
      [
        Scenario(name: "leases") {
          try $0.runInSession((1...2 * count).map { .grantNamedLease(id: UInt64($0), ttl: 60_000) })
        }
      ]
    case .locks:
      [0, 1000].map { size in
        Scenario(name: "lock names of \(size)", unmeteredByteCount: count * size) { node in
          try node.runInSession(
            (0..<count).map { .acquire(Acquire([.init(Array(("k".times(size) + "\($0)").utf8))])) }
          )
        }
      }
    case .oneShots: [oneShots(valueByteCount: 1), oneShots(valueByteCount: 160)]
    case .oneShotBytes: [oneShots(valueByteCount: 300), oneShots(valueByteCount: 9000)]
    case .storedReplyBytes:
      [500, 20_000].flatMap { size in [1, 2, 3, 5].map { replies(of: size, acknowledgedBelow: $0) }
      }
    }
  }

  private static var read: Command {
    .operation(.transaction(TransactionOperation(then: [.get(Get(key: [107]))])))
  }

  private static func oneShots(valueByteCount size: Int) -> Scenario {
    let unmetered = size < StateLimits.smallReplyBytes ? count * size : 0
    return Scenario(name: "one-shots of \(size)", unmeteredByteCount: unmetered) { node in
      try node.run(.put("k", byteCount: size))
      _ = try node.succeed((0..<count).map { _ in node.frame(read) })
    }
  }

  /// Returns a scenario in which each session stores four replies and then acknowledges some.
  private static func replies(of size: Int, acknowledgedBelow first: UInt64) -> Scenario {
    Scenario(name: "replies of \(size) from \(first)") { node in
      try node.run(.put("k", byteCount: size))
      let empty = Command.operation(.transaction(TransactionOperation(then: [])))
      for session in try node.openSessions(size < 1000 ? 400 : 40) {
        let frames = (1...4).map { SingleNode.frame(read, session, $0, first: 1) }
        _ = try node.succeed(frames + [SingleNode.frame(empty, session, 5, first: first)])
      }
    }
  }

  private static var keyScenarios: [Scenario] {
    let deletion = Command.operation(.deleteRange(DeleteRange(KeyRange(prefix: [107]))))
    let expiring = (0..<count).map { index -> Command in
      let options = WriteOptions(lifetime: .milliseconds(60_000))
      return .operation(.put(Put(key: Array("\(index)".utf8), value: [], options: options)))
    }
    let commands: KeyValuePairs<String, [Command]> = [
      "tiny keys": [.puts("k", count: 9000)], "long keys": [.puts("k".times(4100), count: 300)],
      "large values": [.puts("k", count: 150, byteCount: 8200)], "keys with TTLs": expiring,
      "history": (0..<9).map { _ in .puts("k", count: 1000) },
      "tombstones": [.puts("k".times(300), count: 4000), deletion],
    ]
    return commands.map { name, commands in Scenario(name: name) { try $0.runInSession(commands) } }
  }

  /// Returns a state's charge and the memory that releasing it frees.
  private static func measure(
    _ scenario: Scenario,
    _ resource: Resource?
  ) throws -> (heap: Int, charge: Int) {
    func makeState() throws -> ReplicatedState {
      var node = try SingleNode()
      try node.run(.put("first"))
      try scenario.fill(&node)
      return node.driver.server.replica.state
    }
    var states = [try makeState()]
    if let resource {
      #expect(states[0].quotas.total[resource] >= 400, "\(scenario.name): not filled")
    }
    let charge = Resource.allCases.reduce(Int(states[0].footprint)) {
      $0 + states[0].quotas.total[$1] * unitByteCount(of: $1)
    }
    let meter = HeapMeter()
    states = []
    return (-meter.growth, charge + scenario.unmeteredByteCount)
  }

  private static func checkAllScenarios() throws {
    let empty = try measure(Scenario(name: "empty") { _ in }, nil).heap
    for resource in Resource.allCases + [nil] {
      for scenario in resource.map(scenarios) ?? keyScenarios {
        let (heap, charge) = try measure(scenario, resource)
        let range = charge / 4 - slack...2 * charge + slack
        #expect(range.contains(heap - empty), "\(scenario.name): \(heap - empty) for \(charge)")
      }
    }
  }

  // Invariants: I14.
  @Test(.slow, .requires(.heapMeter)) func tablesHoldAtMostTwiceTheirCharge() async {
    await #expect(processExitsWith: .success) { try TableMemoryTests.checkAllScenarios() }
  }

  @Test func everyPartOfStateHasScenarioOrFixedBound() {
    let measured = ["keyspace", "sessions", "leases", "locks", "replyCache", "timers"]
    let setByOperator = ["users", "quotas", "settings", "features", "machine", "machineWriter"]
    let transient = ["pendingOperation", "addressOnlyMarker"]
    func isPlain<Value>(_ value: Value) -> Bool { _isPOD(Value.self) }
    let owners = Mirror(reflecting: ReplicatedState()).children.filter {
      !_openExistential($0.value, do: isPlain)
    }
    #expect(Set(owners.compactMap(\.label)).subtracting(measured + setByOperator + transient) == [])
  }
}

extension SingleNode {
  fileprivate static func frame(
    _ command: Command,
    _ session: SessionID,
    _ sequence: UInt64,
    first: UInt64
  ) -> [UInt8] {
    let identity = RequestIdentity.session(
      session,
      SequenceNumber(sequence),
      firstIncomplete: SequenceNumber(first)
    )
    return .frame(.request, 1, Request(identity, command).encoded())
  }

  fileprivate mutating func succeed(_ frames: [[UInt8]]) throws -> [Reply] {
    let replies = try exchange(frames.flatMap(\.self), on: owner)
    try #require(replies.count == frames.count && replies.allSatisfy { $0.errorCode == nil })
    return replies
  }

  fileprivate mutating func openSessions(
    _ count: Int,
    labelByteCount: Int = 0
  ) throws -> [SessionID] {
    let open = OpenSession(ttl: 60_000, label: [97].times(labelByteCount))
    let frames = (0..<count).map { _ in frame(.openSession(open)) }
    return try succeed(frames).compactMap {
      if case .sessionOpened(let reply) = $0 { reply.session } else { nil }
    }
  }

  fileprivate mutating func runInSession(_ commands: [Command]) throws {
    let session = try openSessions(1)[0]
    _ = try succeed(zip(1..., commands).map { Self.frame($1, session, $0, first: $0) })
  }
}

import RoostRecipes
import RoostTesting
import RoostWire
import TestSupport
import Testing

/// Tests transactions that combine a state machine command, keys, and jobs.
@Suite struct MachineTransactionTests {
  /// Counts the commands that run, including those that throw.
  struct Shop: StateMachine, Codable, Storable {
    enum Command: Codable, Storable { case accept, reject, largeResponse, largeError, future }

    struct Rejection: Error, Storable {
      var bytes: [UInt8]

      init(decoding bytes: [UInt8]) { self.bytes = bytes }
      func encode(into output: inout [UInt8]) { output += bytes }
    }

    static func version(of command: Command) -> Int { command == .future ? 257 : 1 }
    var runCount = 0

    mutating func apply(_ command: Command, at context: ApplyContext) throws(Rejection) -> [UInt8] {
      runCount += 1
      let isLarge = command == .largeResponse || command == .largeError
      let bytes = [UInt8](repeating: 7, count: isLarge ? 2 << 20 : 1)
      if command == .reject || command == .largeError { throw Rejection(decoding: bytes) }
      return bytes
    }

    func answer(_ query: String, at context: QueryContext) throws(Rejection) -> Int {
      switch query {
      case "runs": runCount
      case "seconds": Int(context.time.components.seconds)
      default: throw Rejection(decoding: [])
      }
    }
  }

  /// What happens to an order, and what the caller and the cluster see afterward.
  struct Row: Sendable {
    enum Event {
      case none, conflict, staleFence, deniedWrite, deniedCommand, invalidWrite, fullQuota
      case secondCommand
    }

    var event = Event.none
    var command = Shop.Command.accept
    var result: String
    var runCount = 0
    var isCommitted = false
  }

  static let rows = [
    Row(result: "[7]", runCount: 1, isCommitted: true),
    Row(event: .conflict, result: "[7]", runCount: 1, isCommitted: true),
    Row(event: .staleFence, result: "fenced"),
    Row(event: .deniedWrite, result: "permissionDenied"),
    Row(event: .deniedCommand, result: "permissionDenied"),
    Row(event: .invalidWrite, result: "notANumber"),
    Row(event: .fullQuota, result: "storageFull"),
    Row(event: .secondCommand, result: "invalid"),
    Row(command: .future, result: "incompatible"),
    Row(command: .reject, result: "rejected", runCount: 1),
    Row(command: .largeError, result: "commandFailed", runCount: 1),
    Row(command: .largeResponse, result: "unreadable", runCount: 1, isCommitted: true),
  ]

  // Invariants: M7.
  @Test(.slow, arguments: rows) func commitsOnlyIfCommandIsAccepted(row: Row) async throws {
    try await TestCluster.with(running: Shop.self, requiresAuthentication: true) { test in
      let client = try await test.client(
        user: "app",
        permissions: [.lock("")]
          + (row.event == .deniedCommand ? [.write("")] : [.write("app/"), .machine]),
        through: .follower
      )
      let shop = Replicated<Shop>(on: client)
      let jobs = WorkQueue<Int>("jobs", in: client.namespace("app"))
      let grant = try await client.acquire("lock")
      try await test.cluster.put("app/text", String(repeating: "x", count: 2000))
      if row.event == .staleFence { try await client.release(grant) }
      if row.event == .fullQuota { try await test.cluster.configure(.storageQuota, to: 1000) }
      var attempts = 0
      var result = ""
      do {
        let response = try await shop.apply(row.command, under: grant) { transaction in
          attempts += 1
          transaction.put("app/order", 1)
          transaction.enqueue(1, in: jobs)
          _ = try await transaction.get("app/text", as: String.self)
          switch row.event {
          case .conflict where attempts == 1: try await test.cluster.put("app/text", "changed")
          case .deniedWrite: transaction.put("other", 1)
          case .invalidWrite: transaction.add(1, to: "app/text")
          case .secondCommand: try transaction.apply(.accept, to: shop)
          default: break
          }
        }
        result = "\(response)"
      } catch let error as RoostError {
        result = "\(error.code)"
        #expect(error.mayHaveHappened == (row.runCount > 0))
      } catch is Shop.Rejection {
        result = "rejected"
      }
      #expect(result == row.result && attempts == (row.event == .conflict ? 2 : 1))
      #expect(try await Replicated<Shop>(on: test.cluster).query("runs") == row.runCount)
      #expect(try await jobs.count() == (row.isCommitted ? 1 : 0))
      #expect(try await client.get("app/order", as: Int.self)?.value == (row.isCommitted ? 1 : nil))
    }
  }

  @Test func timerInAnotherNamespaceStaysClaimedUntilItsCommandIsAccepted() async throws {
    try await TestCluster.with(members: 1, running: Shop.self) { test in
      let shop = Replicated<Shop>(on: test.cluster)
      let timers = WorkQueue<Shop.Command>("timers", capacity: 1, in: test.cluster.namespace("a"))
      let start = test.clock.now
      try await test.cluster.namespace("b").atomically {
        $0.enqueue(.reject, in: timers, after: .seconds(900))
        $0.enqueue(.accept, in: timers, after: .seconds(2))
      }
      try await test.withFastForward {
        try await timers.next { delivery in
          #expect(start.duration(to: test.clock.now) >= .seconds(2))
          await #expect(throws: Shop.Rejection.self) {
            try await delivery.complete { try $0.apply(.reject, to: shop) }
          }
          try await delivery.complete { try $0.apply(delivery.job, to: shop) }
          let error = await #expect(throws: RoostError.self) {
            try await delivery.complete { try $0.apply(delivery.job, to: shop) }
          }
          #expect(error?.code == .fenced)
        }
      }
      #expect(try await timers.count() == 1)
      #expect(try await shop.query("runs") == 2)
    }
  }

  @Test func queryThrowsAndSeesTimePassInIdleCluster() async throws {
    try await TestCluster.with(running: Shop.self) { test in
      await test.advance(by: .seconds(4))
      for member in [TestCluster.Member.leader, .follower] {
        let shop = Replicated<Shop>(on: try await test.client(through: member))
        #expect(try await shop.query("seconds") >= 3)
        await #expect(throws: Shop.Rejection.self) { try await shop.query("") }
      }
    }
  }
}

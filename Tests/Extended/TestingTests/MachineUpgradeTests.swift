import RoostTesting
import RoostValues
import TestSupport
import Testing

/// Tests upgrades of a state machine in a test cluster.
@Suite struct MachineUpgradeTests {
  struct Original: StateMachine, Codable, Storable {
    var total = 0

    mutating func apply(_ amount: Int, at context: ApplyContext) -> Int {
      total += amount
      return total
    }
  }

  /// A correct next version, which doubles amounts once it is active.
  struct Doubling: StateMachine, Codable, Storable {
    static var version: Int { 65_535 }
    var total = 0
    var lastAmount: Int?

    mutating func apply(_ amount: Int, at context: ApplyContext) -> Int {
      total += context.version >= 2 ? 2 * amount : amount
      if context.version >= 2 { lastAmount = amount }
      return total
    }
  }

  struct EagerField: StateMachine, Codable, Storable {
    static var version: Int { 2 }
    var total = 0
    var lastAmount: Int?

    mutating func apply(_ amount: Int, at context: ApplyContext) -> Int {
      total += amount
      lastAmount = amount
      return total
    }
  }

  struct NewResponse: StateMachine, Codable, Storable {
    static var version: Int { 2 }

    mutating func apply(_ amount: Int, at context: ApplyContext) -> Int { -amount }
  }

  struct NewField: StateMachine, Codable, Storable {
    static var version: Int { 2 }
    var total = 0
    var frozen: [String] = []

    mutating func apply(_ amount: Int, at context: ApplyContext) -> Int {
      total += amount
      return total
    }
  }

  struct NewCommand: StateMachine, Codable, Storable {
    static var version: Int { 2 }

    mutating func apply(_ amounts: [Int], at context: ApplyContext) -> Int { 0 }
  }

  @Test(.slow) func activatesNewVersionAfterLastMember() async throws {
    try await TestCluster.with(running: Original.self) { test in
      let original = Replicated<Original>(on: test.cluster)
      try await original.apply(1)
      try await test.upgrade(.follower, to: Doubling.self)
      #expect(try await original.apply(1) == 2)
      try await test.cluster.admin.holdUpgrade()
      for id in 1...3 { try await test.upgrade(.number(id), to: Doubling.self) }
      await test.advance(by: .seconds(1))
      #expect(try await original.apply(1) == 3)
      try await test.cluster.admin.finishUpgrade()
      try await test.upgrade(to: Doubling.self)
      #expect(try await Replicated<Doubling>(on: test.cluster).apply(1) == 5)
    }
  }

  private static func expectRejection<Machine: StateMachine>(
    of machine: Machine.Type,
    because reason: String
  ) async throws {
    let violation = try await #require(throws: TestCluster.StateMachineViolation.self) {
      try await TestCluster.with(members: 1, running: Original.self) { test in
        try await Replicated<Original>(on: test.cluster).apply(5)
        try await test.upgrade(to: machine)
      }
    }
    #expect(violation.kind == .incompatibleUpgrade)
    #expect(violation.description.hasPrefix("\(machine) is not compatible"))
    #expect(violation.description.contains(reason))
  }

  @Test func rejectsChangedBehaviorOfOldCommands() async throws {
    try await Self.expectRejection(of: EagerField.self, because: "`lastAmount` is nil instead of")
    try await Self.expectRejection(of: NewResponse.self, because: "is -5 instead of 5")
  }

  @Test func rejectsUnreadableSnapshotOrCommand() async throws {
    try await Self.expectRejection(of: NewField.self, because: "missing field 'frozen'")
    try await Self.expectRejection(of: NewCommand.self, because: "a failure to decode the request")
  }

  @Test func rejectsDowngradeAndUpgradeWithoutMachine() async throws {
    let downgrade = await #expect(throws: RoostError.self) {
      try await TestCluster.with(members: 1, running: Doubling.self) {
        try await $0.upgrade(to: Original.self)
      }
    }
    #expect(downgrade?.description.contains("cannot downgrade from version 65535") == true)
    let missing = await #expect(throws: RoostError.self) {
      try await TestCluster.with(members: 1) { try await $0.upgrade(to: Original.self) }
    }
    #expect(missing?.description.contains("runs no state machine") == true)
  }
}

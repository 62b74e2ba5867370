import Foundation
import RoostTesting
import RoostValues
import TestSupport
import Testing

/// Tests that a test cluster rejects faulty state machines and accepts correct ones.
@Suite struct StateMachineCheckTests {
  /// A machine whose command selects a way to be nondeterministic without affecting the response.
  struct Sloppy: StateMachine, Codable, Storable {
    var values: [String: Int] = [:]

    mutating func apply(_ command: String, at context: ApplyContext) -> Bool {
      switch command {
      case "dice": values["a"] = .random(in: 0..<1_000_000)
      case "clock": values["a"] = Int(Date().timeIntervalSince1970)
      case "hash order": values["a"] = Set(0..<50).first
      default: return Bool.random()
      }
      return true
    }
  }

  struct EmptySnapshot: StateMachine {
    var total = 0

    mutating func apply(_ command: Int, at context: ApplyContext) -> Bool {
      total += command
      return true
    }
    func save(to parts: inout PartWriter<Int>) {
      parts.write(contentsOf: [])
    }
    mutating func restore(_ part: Int) {}
  }

  struct PartialSnapshot: StateMachine {
    var total = 0
    var history = SortedMap<Int, Int>()

    mutating func apply(_ command: Int, at context: ApplyContext) -> Bool {
      total += command
      history[command] = total
      return true
    }
    func save(to parts: inout PartWriter<Int>) {
      parts.write(contentsOf: [total])
    }
    mutating func restore(_ part: Int) { total = part }
  }

  /// A machine whose `==` hides the missing state, so only its behavior reveals it.
  struct HiddenLoss: StateMachine, Equatable {
    var count = 0

    mutating func apply(_ command: Int, at context: ApplyContext) -> Int {
      count += 1
      return count
    }
    func answer(_ query: Int, at context: QueryContext) -> Int { count }
    func save(to parts: inout PartWriter<Int>) {
      parts.write(contentsOf: [0])
    }
    mutating func restore(_ part: Int) {}
    static func == (left: Self, right: Self) -> Bool { true }
  }

  /// A correct machine with parts and query results in hash order, and with a derived index.
  struct Directory: StateMachine {
    struct Record: Codable, Storable {
      var name: String
      var tags: Set<String>
      var addedAt: Double
    }

    var records: [String: Record] = [:]
    var recordsByName = SortedMap<String, Record>()

    mutating func apply(_ name: String, at context: ApplyContext) -> Int {
      restore(Record(name: name, tags: ["a", "b", name], addedAt: context.time / .seconds(1)))
      return records.count
    }
    func answer(_ query: Int, at context: QueryContext) -> [String] { Array(records.keys) }
    func save(to parts: inout PartWriter<Record>) {
      parts.write(contentsOf: Array(records.values))
    }
    mutating func restore(_ part: Record) {
      records[part.name] = part
      recordsByName[part.name] = part
    }
  }

  /// A correct machine that exempts its cache from the comparison.
  struct Squares: StateMachine, Equatable {
    var total = 0
    var cache: [Int: Int] = [:]

    mutating func apply(_ command: Int, at context: ApplyContext) -> Int {
      cache[command] = cache[command] ?? command * command
      total += cache[command] ?? 0
      return total
    }
    func save(to parts: inout PartWriter<Int>) {
      parts.write(contentsOf: [total])
    }
    mutating func restore(_ part: Int) { total = part }
    static func == (left: Self, right: Self) -> Bool { left.total == right.total }
  }

  private static func violation<Machine: StateMachine>(
    of machine: Machine.Type,
    _ body: (Replicated<Machine>) async throws -> Void
  ) async throws -> TestCluster.StateMachineViolation {
    try await #require(throws: TestCluster.StateMachineViolation.self) {
      try await TestCluster.with(members: 1, running: machine) {
        try await body(Replicated(on: $0.cluster))
      }
    }
  }

  @Test(.slow, arguments: ["dice", "clock", "hash order"])
  func rejectsNondeterministicState(command: String) async throws {
    let violation = try await Self.violation(of: Sloppy.self) { try await $0.apply(command) }
    #expect(violation.kind == .nondeterministic)
    #expect(violation.description.hasPrefix("Sloppy is not deterministic"))
    #expect(violation.description.contains("after the command \(command), `values[\"a\"]` is"))
  }

  @Test func rejectsNondeterministicResponse() async throws {
    let violation = try await Self.violation(of: Sloppy.self) {
      for _ in 0..<3 { try await $0.apply("coin") }
    }
    #expect(violation.kind == .nondeterministic)
    #expect(violation.description.contains("the response to the command coin is"))
  }

  @Test func rejectsEmptySnapshot() async throws {
    let violation = try await Self.violation(of: EmptySnapshot.self) { try await $0.apply(5) }
    #expect(violation.kind == .invalidSnapshot)
    #expect(violation.description.hasPrefix("EmptySnapshot has an empty snapshot"))
    #expect(violation.description.contains("`total` is 0 instead of 5"))
  }

  @Test func rejectsSnapshotThatOmitsProperty() async throws {
    let violation = try await Self.violation(of: PartialSnapshot.self) { try await $0.apply(5) }
    #expect(violation.description.contains("`history` is [:] instead of [5: 5]"))
  }

  @Test func rejectsSnapshotThatChangesLaterResponse() async throws {
    let violation = try await Self.violation(of: HiddenLoss.self) {
      for _ in 0..<2 { try await $0.apply(0) }
    }
    #expect(violation.kind == .invalidSnapshot)
    #expect(violation.description.contains("the response is 1 instead of 2"))
  }

  @Test func rejectsSnapshotThatChangesQueryResult() async throws {
    let violation = try await Self.violation(of: HiddenLoss.self) {
      try await $0.apply(0)
      _ = try await $0.query(7)
    }
    #expect(violation.description.contains("the result of the query 7 is 0 instead of 1"))
  }

  @Test(.slow) func acceptsHashOrderInPartsAndQueriesAcrossPowerLoss() async throws {
    try await TestCluster.with(running: Directory.self) { test in
      let directory = Replicated<Directory>(on: test.cluster)
      for number in 1...40 {
        let count = try await directory.apply("name \(number)")
        #expect(count == number)
        if number % 4 == 0 { #expect(try await directory.query(0).count == number) }
      }
      for id in 1...3 { await test.inject(.powerLoss, into: .number(id), for: .milliseconds(100)) }
      await test.advance(by: .seconds(2))
      #expect(try await directory.apply("last") == 41)
    }
  }

  @Test(.slow) func acceptsCacheThatEqualityIgnores() async throws {
    try await TestCluster.with(members: 1, running: Squares.self) { test in
      let squares = Replicated<Squares>(on: test.cluster)
      try await squares.apply(3)
      #expect(try await squares.apply(3) == 18)
    }
  }
}

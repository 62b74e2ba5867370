import RoostBase
import RoostStore
import RoostValues
import RoostWire
import Testing

/// Sums by name: the least that an application has to write.
struct Accounts: StateMachine, Codable, Storable {
  enum Command: Codable, Storable {
    case deposit(Int, to: String)
    case withdraw(Int, from: String)
  }

  var balances: [String: Int] = [:]

  mutating func apply(_ command: Command, at moment: ApplyContext) -> Bool {
    switch command {
    case .deposit(let sum, let name): balances[name, default: 0] += sum
    case .withdraw(let sum, let name):
      guard balances[name, default: 0] >= sum else { return false }
      balances[name, default: 0] -= sum
    }
    return true
  }
}

/// A machine whose state is a single part, stored without the cost of JSON encoding.
private struct TextLog: StateMachine {
  var text = ""
  var parts: [String] { [text] }

  mutating func apply(_ command: String, at moment: ApplyContext) -> Bool {
    text += command
    return true
  }

  mutating func restore(_ part: String) { text = part }
}

/// A machine in many parts, with questions and a second version.
struct Stock: StateMachine {
  enum Command: Codable, Storable { case add(Int, String), clear }
  struct Broken: Error {}

  static let version = 2
  static func version(of command: Command) -> Int { if case .clear = command { 2 } else { 1 } }

  var counts = SortedMap<String, Int>()
  var parts: SortedMap<String, Int> { counts }

  mutating func apply(_ command: Command, at moment: ApplyContext) -> Int {
    switch command {
    case .add(let number, let name): counts[name, default: 0] += number
    case .clear: counts = SortedMap()
    }
    return counts.count
  }

  func answer(_ question: String) -> Int { counts[question] ?? 0 }
  mutating func restore(_ part: SortedMap<String, Int>.Element) { counts[part.key] = part.value }
}

@Suite struct StateMachineTests {
  /// A state that runs a machine, and what it answers.
  struct Bench {
    var state = ReplicatedState()
    var index: UInt64 = 0

    init(_ machine: any ReplicatedMachine, version: UInt8 = 1) {
      state.machine = machine
      state.applyLevelChange(LevelChange(FeatureLevel(release: 1, machine: version)))
    }

    mutating func apply(_ command: Command, number: UInt64? = nil) -> Reply? {
      index += 1
      let id = OneShotID(high: 1, low: number ?? index)
      let request = Request(.oneShot(id, expiry: ClusterTime(1_000_000_000)), command).encoded()
      var payload: [UInt8] = []
      RequestBatch.append(request.span, to: &payload)
      var output = AppliedOutput()
      state.apply(payload, at: LogIndex(index), time: ClusterTime(index), into: &output)
      return try? Reply(decodingAll: [UInt8](output.replyBytes[output.replyRange(0)]))
    }

    mutating func apply(_ command: some Storable, version: UInt8 = 1) throws -> Reply? {
      apply(.machine(MachineCommand(version: version, try command.encoded())))
    }

    func ask(_ question: some Storable) throws -> Reply? {
      var output: [UInt8] = []
      state.read(Query.machine(try question.encoded()).encoded().span, into: &output)
      return try? Reply(decodingAll: output)
    }

    /// The state as another node makes it from a snapshot.
    func restored(with machine: (any ReplicatedMachine)?) throws -> ReplicatedState {
      var writer = StateEncoder(of: state)
      var reader = StateDecoder(machine: machine)
      while let chunk = writer.nextChunk() { try reader.add(chunk) }
      if let failure = writer.failure { throw ValueDecodingError(failure) }
      return try reader.finish()
    }
  }

  private static func answered(_ value: some Storable) throws -> Reply {
    .machine(.answered(try value.encoded()))
  }

  // Invariants: M1.
  @Test func aCommandIsAppliedOnce() throws {
    var bench = Bench(TypedMachine<Accounts>())
    let bytes = try Accounts.Command.deposit(5, to: "ann").encoded()
    for _ in 0..<3 {
      #expect(try bench.apply(.machine(MachineCommand(bytes)), number: 7) == Self.answered(true))
    }
    #expect(try bench.apply(Accounts.Command.withdraw(6, from: "ann")) == Self.answered(false))
    #expect(try bench.apply(Accounts.Command.withdraw(5, from: "ann")) == Self.answered(true))
  }

  @Test func bytesThatAreNoCommandChangeNothing() throws {
    var bench = Bench(TypedMachine<Accounts>())
    #expect(bench.apply(.machine(MachineCommand([1, 2, 3]))) == .machine(.unreadable))
    let machine = try #require(bench.state.machine as? TypedMachine<Accounts>)
    #expect(machine.machine.balances.isEmpty)
  }

  // Invariants: M2.
  @Test func aCommandUnderALostGrantIsRefused() throws {
    var bench = Bench(TypedMachine<Accounts>())
    let stale = Fence(lock: Array("ledger".utf8), token: 3)
    let bytes = try Accounts.Command.deposit(5, to: "ann").encoded()
    let reply = bench.apply(.machine(MachineCommand(fence: stale, bytes)))
    #expect(reply == .failure(Failure(.fenced, bytes: stale.lock)))
  }

  // Invariants: M4.
  @Test func aNewCommandWaitsForTheNewVersion() throws {
    var bench = Bench(TypedMachine<Stock>(), version: 1)
    #expect(try bench.apply(Stock.Command.add(1, "a")) == Self.answered(1))
    #expect(try bench.apply(Stock.Command.clear, version: 2) == .failure(Failure(.unsupported)))
    bench.state.applyLevelChange(LevelChange(FeatureLevel(release: 1, machine: 2)))
    #expect(try bench.apply(Stock.Command.clear, version: 2) == Self.answered(0))
  }

  // Invariants: M3.
  @Test func aSnapshotBringsTheMachineAlong() throws {
    var bench = Bench(TypedMachine<Stock>())
    for number in 0..<2000 { _ = try bench.apply(Stock.Command.add(number, "item \(number)")) }
    #expect(try bench.ask("item 1999") == Self.answered(1999))
    let copy = bench.state
    _ = try bench.apply(Stock.Command.add(1, "item 1999"))
    bench.state = copy
    let restored = try bench.restored(with: TypedMachine<Stock>())
    #expect(restored.stateHash == bench.state.stateHash)
    let machine = try #require(restored.machine as? TypedMachine<Stock>)
    let original = try #require(bench.state.machine as? TypedMachine<Stock>)
    #expect(machine.machine.counts == original.machine.counts)
    #expect(machine.machine.counts["item 1999"] == 1999, "a copy stays as it was")
    #expect(throws: WireError.self) { try bench.restored(with: nil) }
  }

  /// A part may be longer than any item of a snapshot.
  // Invariants: M3.
  @Test func aLongPartIsCutAndPutTogether() throws {
    var bench = Bench(TypedMachine<TextLog>())
    let name = String(repeating: "x", count: 900_000)
    for number in 0..<12 {
      _ = try bench.apply(name + "\(number)")
    }
    let restored = try bench.restored(with: TypedMachine<TextLog>())
    let machine = try #require(restored.machine as? TypedMachine<TextLog>)
    let isIntact = machine.machine.text == (0..<12).map { "\(name)\($0)" }.joined()
    #expect(isIntact)
  }

  /// A number that may be too great for what it is written as.
  struct Small: Storable {
    var number: Int

    init(number: Int) { self.number = number }

    func encode(into bytes: inout [UInt8]) throws {
      guard number < 10 else { throw ValueDecodingError("\(number) has two digits") }
      bytes += "\(number)".utf8
    }

    init(decoding bytes: [UInt8]) throws { number = try Int(decoding: bytes) }
  }

  struct Sum: StateMachine {
    var sum = Small(number: 0)
    var parts: [Small] { [sum] }

    mutating func apply(_ command: Int, at moment: ApplyContext) -> Small {
      sum.number += command
      return sum
    }
    mutating func restore(_ part: Small) { sum = part }
  }

  /// What can't be encoded is said, and nothing traps.
  // Invariants: M3.
  @Test func aPartThatCannotBeEncodedIsNoSnapshot() throws {
    var bench = Bench(TypedMachine<Sum>())
    _ = try bench.apply(9)
    _ = try bench.restored(with: TypedMachine<Sum>())
    #expect(try bench.apply(9) == .machine(.unsendable))
    #expect(throws: ValueDecodingError.self) { try bench.restored(with: TypedMachine<Sum>()) }
  }
}

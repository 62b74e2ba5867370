import RoostBase
import RoostStore
import RoostValues
import RoostWire
import Testing
import TestSupport

/// A minimal application state machine that tracks account balances.
struct Accounts: StateMachine, Codable, Storable {
  enum Command: Codable, Storable {
    case deposit(Int, to: String)
    case withdraw(Int, from: String)
  }

  var balances: [String: Int] = [:]

  mutating func apply(_ command: Command, at context: ApplyContext) -> Bool {
    switch command {
    case .deposit(let amount, let name): balances[name, default: 0] += amount
    case .withdraw(let amount, let name):
      guard balances[name, default: 0] >= amount else { return false }
      balances[name, default: 0] -= amount
    }
    return true
  }
}

/// A machine whose state is a single part, stored without the cost of JSON encoding.
private struct TextLog: StateMachine {
  var text = ""
  func save(to parts: inout PartWriter<String>) {
    parts.write(contentsOf: [text])
  }

  mutating func apply(_ command: String, at context: ApplyContext) -> Bool {
    text += command
    return true
  }

  mutating func restore(_ part: String) { text = part }
}

/// A versioned state machine that supports queries and multipart snapshots.
struct Inventory: StateMachine {
  enum Command: Codable, Storable { case add(Int, String), clear }
  struct InventoryError: Error {}

  static let version = 2
  static func version(of command: Command) -> Int { if case .clear = command { 2 } else { 1 } }

  var counts = SortedMap<String, Int>()
  func save(to parts: inout PartWriter<SortedMap<String, Int>.Element>) {
    parts.write(contentsOf: counts)
  }

  mutating func apply(_ command: Command, at context: ApplyContext) -> Int {
    switch command {
    case .add(let quantity, let name): counts[name, default: 0] += quantity
    case .clear: counts = SortedMap()
    }
    return counts.count
  }

  func answer(_ query: String, at context: QueryContext) -> Int { counts[query] ?? 0 }
  mutating func restore(_ part: SortedMap<String, Int>.Element) { counts[part.key] = part.value }
}

@Suite struct StateMachineTests {
  /// Applies commands and queries to a replicated state that hosts an application state machine.
  struct Fixture {
    var state = ReplicatedState()
    var index: UInt64 = 0

    init(_ machine: any ReplicatedMachine, version: UInt16 = 1) {
      state.machine = machine
      state.applyLevelChange(LevelChange(FeatureLevel(release: 1, machine: version)))
    }

    mutating func apply(_ command: Command, requestID: UInt64? = nil) -> Reply? {
      index += 1
      let id = OneShotID(high: 1, low: requestID ?? index)
      let request = Request(.oneShot(id, expiry: ClusterTime(1_000_000_000)), command).encoded()
      var payload: [UInt8] = []
      RequestBatch.append(request.span, to: &payload)
      var output = AppliedOutput()
      state.apply(payload, at: LogIndex(index), time: ClusterTime(index), into: &output)
      return try? Reply(decodingAll: [UInt8](output.replyBytes[output.replyRange(0)]))
    }

    mutating func apply(_ command: some Storable, version: UInt16 = 1) throws -> Reply? {
      apply(.machine(MachineCommand(version: version, try command.encoded())))
    }

    func read(_ query: some Storable) throws -> Reply? {
      var output: [UInt8] = []
      state.read(Query.machine(try query.encoded()).encoded().span, into: &output)
      return try? Reply(decodingAll: output)
    }

    /// Returns the state after a snapshot round trip.
    func restored(with machine: (any ReplicatedMachine)?) throws -> ReplicatedState {
      var encoder = StateEncoder(of: state)
      var decoder = StateDecoder(machine: machine)
      while let chunk = encoder.nextChunk() { try decoder.add(chunk) }
      if let failure = encoder.failure { throw ValueDecodingError("\(failure)") }
      return try decoder.finish()
    }
  }

  private static func machineReply(_ value: some Storable) throws -> Reply {
    .machine(.response(try value.encoded()))
  }

  // Invariants: M1.
  @Test func retriedCommandIsAppliedOnce() throws {
    var fixture = Fixture(TypedMachine<Accounts>())
    let bytes = try Accounts.Command.deposit(5, to: "ann").encoded()
    for _ in 0..<3 {
      #expect(
        try fixture.apply(.machine(MachineCommand(bytes)), requestID: 7) == Self.machineReply(true)
      )
    }
    #expect(
      try fixture.apply(Accounts.Command.withdraw(6, from: "ann")) == Self.machineReply(false)
    )
    #expect(try fixture.apply(Accounts.Command.withdraw(5, from: "ann")) == Self.machineReply(true))
  }

  /// The larger transaction runs over several steps.
  // Invariants: M7.
  @Test(arguments: [1, 600]) func resentTransactionGetsCachedReply(writeCount: Int) throws {
    var fixture = Fixture(TypedMachine<FrozenMachine>())
    let job = Operation.enqueue(Enqueue(prefix: [113, 47], value: []))
    let jobs = TransactionOperation(then: Array(repeating: job, count: writeCount))
    for (id, text, keyCount) in [(UInt64(70), "plain", 0), (71, "a", writeCount)] {
      let command = Command.machineTransaction(MachineCommand(try text.encoded()), jobs)
      let reply = fixture.apply(command, requestID: id)
      #expect(fixture.apply(command, requestID: id) == reply)
      #expect(fixture.state.status.keys == keyCount)
    }
    #expect(try fixture.apply("b") == Self.machineReply("ab 5 0 1"))
  }

  @Test func undecodableCommandLeavesStateUnchanged() throws {
    var fixture = Fixture(TypedMachine<Accounts>())
    #expect(fixture.apply(.machine(MachineCommand([1, 2, 3]))) == .machine(.decodingFailed))
    let machine = try #require(fixture.state.machine as? TypedMachine<Accounts>)
    #expect(machine.machine.balances.isEmpty)
  }

  // Invariants: M2.
  @Test func rejectsCommandWithStaleFencingToken() throws {
    var fixture = Fixture(TypedMachine<Accounts>())
    let staleFence = Fence(lock: Array("ledger".utf8), token: 3)
    let bytes = try Accounts.Command.deposit(5, to: "ann").encoded()
    let reply = fixture.apply(.machine(MachineCommand(fence: staleFence, bytes)))
    #expect(reply == .failure(Failure(.fenced, bytes: staleFence.lock)))
  }

  @Test func queryIsRetriedUntilFirstVersionIsCommitted() throws {
    let fixture = Fixture(TypedMachine<Inventory>(), version: 0)
    #expect(try fixture.read("a") == .failure(Failure(.busy)))
  }

  // Invariants: M4.
  @Test func rejectsNewCommandUntilFeatureLevelIsRaised() throws {
    var fixture = Fixture(TypedMachine<Inventory>(), version: 1)
    #expect(try fixture.apply(Inventory.Command.add(1, "a")) == Self.machineReply(1))
    #expect(
      try fixture.apply(Inventory.Command.clear, version: 2) == .failure(Failure(.unsupported))
    )
    fixture.state.applyLevelChange(LevelChange(FeatureLevel(release: 1, machine: 2)))
    #expect(try fixture.apply(Inventory.Command.clear, version: 2) == Self.machineReply(0))
  }

  // Invariants: M3.
  @Test func snapshotIncludesApplicationState() throws {
    var fixture = Fixture(TypedMachine<Inventory>())
    for index in 0..<2000 { _ = try fixture.apply(Inventory.Command.add(index, "item \(index)")) }
    #expect(try fixture.read("item 1999") == Self.machineReply(1999))
    let copy = fixture.state
    _ = try fixture.apply(Inventory.Command.add(1, "item 1999"))
    fixture.state = copy
    let restored = try fixture.restored(with: TypedMachine<Inventory>())
    #expect(restored.stateHash == fixture.state.stateHash)
    let machine = try #require(restored.machine as? TypedMachine<Inventory>)
    let original = try #require(fixture.state.machine as? TypedMachine<Inventory>)
    #expect(machine.machine.counts == original.machine.counts)
    #expect(machine.machine.counts["item 1999"] == 1999, "the copy must not see later writes")
    #expect(throws: WireError.self) { try fixture.restored(with: nil) }
  }

  /// A part can exceed the maximum size of a snapshot item.
  // Invariants: M3.
  @Test func snapshotSplitsAndReassemblesLargePart() throws {
    var fixture = Fixture(TypedMachine<TextLog>())
    let padding = String(repeating: "x", count: 900_000)
    for index in 0..<12 {
      _ = try fixture.apply(padding + "\(index)")
    }
    let restored = try fixture.restored(with: TypedMachine<TextLog>())
    let machine = try #require(restored.machine as? TypedMachine<TextLog>)
    let isIntact = machine.machine.text == (0..<12).map { "\(padding)\($0)" }.joined()
    #expect(isIntact)
  }

  /// An integer that fails to encode if it is greater than 9.
  struct SingleDigit: Storable {
    var number: Int

    init(number: Int) { self.number = number }

    func encode(into bytes: inout [UInt8]) throws {
      guard number < 10 else { throw ValueDecodingError("\(number) must be less than 10") }
      bytes += "\(number)".utf8
    }

    init(decoding bytes: [UInt8]) throws {
      number = try Int(decoding: bytes)
      guard number >= 0 else { throw ValueDecodingError("\(number) must not be negative") }
    }
  }

  struct Accumulator: StateMachine {
    var sum = SingleDigit(number: 0)
    func save(to parts: inout PartWriter<SingleDigit>) {
      parts.write(contentsOf: [sum])
    }

    mutating func apply(_ command: Int, at context: ApplyContext) -> SingleDigit {
      sum.number += command
      return sum
    }
    mutating func restore(_ part: SingleDigit) { sum = part }
  }

  // Invariants: M3.
  @Test func snapshotFailsWhenPartCannotBeDecoded() throws {
    var fixture = Fixture(TypedMachine<Accumulator>())
    _ = try fixture.apply(-1)
    var encoder = StateEncoder(of: fixture.state)
    while encoder.nextChunk() != nil {}
    #expect(encoder.failure?.description.contains("cannot decode its own snapshot part") == true)
  }

  /// Encoding failures must be reported instead of trapping.
  // Invariants: M3.
  @Test func snapshotFailsWhenPartCannotBeEncoded() throws {
    var fixture = Fixture(TypedMachine<Accumulator>())
    _ = try fixture.apply(9)
    _ = try fixture.restored(with: TypedMachine<Accumulator>())
    #expect(try fixture.apply(9) == .machine(.encodingFailed))
    #expect(throws: ValueDecodingError.self) {
      try fixture.restored(with: TypedMachine<Accumulator>())
    }
  }
}

import RoostBase
import RoostClientCore
import RoostStore
import RoostValues
import RoostWire

/// An application state machine for simulations, consisting of a few counters.
///
/// Each counter has a version, like a key in the store, so the same linearizability checker handles
/// both.
struct TallyMachine: StateMachine {
  /// Adds `delta` to a counter, and is rejected if `delta` is negative.
  struct Command: Storable {
    let counterIndex: UInt8
    let delta: Int8
  }

  /// A counter's total and the number of times it has been updated.
  struct Value: Storable {
    var total: Int64 = 0
    var version: UInt64 = 0
  }

  /// The result of a command or query.
  struct Report: Storable {
    let isWrite: Bool
    let value: Value
  }

  struct Rejection: Error {}

  /// The number of counters, of which the last two belong to ``OrderWorkload``.
  static let counterCount: UInt64 = 5

  private var values = SortedMap<UInt64, Value>()

  mutating func apply(_ command: Command, at context: ApplyContext) throws -> Report {
    guard command.delta >= 0 else { throw Rejection() }
    values[UInt64(command.counterIndex), default: Value()].total += Int64(command.delta)
    values[UInt64(command.counterIndex), default: Value()].version += 1
    return Report(isWrite: true, value: values[UInt64(command.counterIndex)] ?? Value())
  }

  func answer(_ query: UInt8, at context: QueryContext) -> Report {
    Report(isWrite: false, value: values[UInt64(query)] ?? Value())
  }

  func save(to parts: inout PartWriter<SortedMap<UInt64, Value>.Element>) {
    parts.write(contentsOf: values)
  }

  mutating func restore(_ part: SortedMap<UInt64, Value>.Element) { values[part.key] = part.value }

  // MARK: Workload generation and checker support

  static func randomCall(_ random: inout SplitMix64, uniqueID: UInt64, hasSession: Bool) -> CallKind
  {
    let counterIndex = UInt8(random.below(counterCount))
    if random.chance(1, in: 3) {
      let level: ReadLevel = random.below(3) == 2 ? .serializable : .linearizable
      return .query(level, .machine(Array("\(counterIndex)".utf8)))
    }
    guard counterIndex < OrderWorkload.orderCounter else {
      let claims = hasSession && random.chance(1, in: 3)
      return .command(claims ? OrderWorkload.claim : OrderWorkload.order(uniqueID, &random))
    }
    let delta = UInt8(random.below(9))
    return .command(.machine(MachineCommand([counterIndex, delta])))
  }

  /// Returns a synthetic key for the counter that a command or query targets.
  ///
  /// The key doesn't collide with any key in the store.
  static func key(in bytes: [UInt8]) -> [UInt8] {
    let counterIndex =
      bytes.count == 2 ? bytes[0] : UInt8(String(decoding: bytes, as: UTF8.self)) ?? 0
    return Array("machine \(counterIndex)".utf8)
  }

  static func delta(in bytes: [UInt8]) -> Int64 { Int64(Int8(bitPattern: bytes[1])) }

  static func outcome(in bytes: [UInt8]) -> RegisterCall.Outcome? {
    guard let report = try? Report(decoding: bytes) else { return nil }
    let total = report.value.total
    let version = report.value.version
    guard report.isWrite else { return .observed(RegisterState(value: total, version: version)) }
    return .written(version: version, number: total)
  }
}

extension SimulationPlan {
  /// The application state machine, or `nil` if the nodes don't run one.
  var machine: (any ReplicatedMachine)? {
    application?.machine ?? (workload.applicationCalls > 0 ? TypedMachine<TallyMachine>() : nil)
  }

  /// The features that the nodes support, including the application's version.
  var features: Features {
    var features = Features.current
    let version = application?.version ?? (workload.applicationCalls > 0 ? 1 : 0)
    features.level = features.level.with(machine: version)
    return features
  }
}

extension TallyMachine.Command {
  func encode(into bytes: inout [UInt8]) { bytes += [counterIndex, UInt8(bitPattern: delta)] }

  init(decoding bytes: [UInt8]) throws {
    guard bytes.count == 2 else { throw ValueDecodingError("command must be 2 bytes") }
    counterIndex = bytes[0]
    delta = Int8(bitPattern: bytes[1])
  }
}

extension TallyMachine.Value {
  func encode(into bytes: inout [UInt8]) {
    bytes.append(littleEndian: UInt64(bitPattern: total))
    bytes.append(littleEndian: version)
  }

  init(decoding bytes: [UInt8]) throws {
    var input = bytes.span
    total = Int64(bitPattern: try input.read(UInt64.self))
    version = try input.read()
    try input.expectEnd()
  }
}

extension TallyMachine.Report {
  func encode(into bytes: inout [UInt8]) {
    bytes.append(isWrite ? 1 : 0)
    value.encode(into: &bytes)
  }

  init(decoding bytes: [UInt8]) throws {
    isWrite = bytes.first == 1
    value = try TallyMachine.Value(decoding: Array(bytes.dropFirst()))
  }
}

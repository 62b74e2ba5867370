import RoostBase
import RoostClientCore
import RoostStore
import RoostValues
import RoostWire

/// The application's own state machine that simulated nodes run: numbers that commands add to.
///
/// Each number counts its changes, as a key of the store counts its versions, so that one checker looks at both.
struct TallyMachine: StateMachine {
  /// Adds to a number.
  struct Command: Storable {
    let place: UInt8
    let change: Int8
  }

  /// What a number is, and how often it was changed.
  struct Value: Storable {
    var number: Int64 = 0
    var version: UInt64 = 0
  }

  /// What a command made of a number, or a question found.
  struct Report: Storable {
    let isChange: Bool
    let value: Value
  }

  static let count: UInt64 = 3

  private var values = SortedMap<UInt64, Value>()

  mutating func apply(_ command: Command, at moment: ApplyContext) -> Report {
    values[UInt64(command.place), default: Value()].number += Int64(command.change)
    values[UInt64(command.place), default: Value()].version += 1
    return Report(isChange: true, value: values[UInt64(command.place)] ?? Value())
  }

  func answer(_ question: UInt8) -> Report {
    Report(isChange: false, value: values[UInt64(question)] ?? Value())
  }

  var parts: SortedMap<UInt64, Value> { values }

  mutating func restore(_ part: SortedMap<UInt64, Value>.Element) { values[part.key] = part.value }

  // MARK: The workload, and what checkers read

  static func draw(_ random: inout SplitMix64) -> CallKind {
    let place = UInt8(random.below(count))
    if random.chance(1, in: 3) {
      let level = ReadLevel.allCases[Int(random.below(3))]
      return .query(level, .machine(Array("\(place)".utf8)))
    }
    let change = UInt8(random.below(9))
    return .command(.machine(MachineCommand([place, change])))
  }

  /// A name for the number that a command or a question is about, which no key of the store has.
  static func key(in bytes: [UInt8]) -> [UInt8] {
    let place = bytes.count == 2 ? bytes[0] : UInt8(String(decoding: bytes, as: UTF8.self)) ?? 0
    return Array("machine \(place)".utf8)
  }

  static func change(in bytes: [UInt8]) -> Int64 { Int64(Int8(bitPattern: bytes[1])) }

  static func outcome(in bytes: [UInt8]) -> RegisterCall.Outcome? {
    guard let report = try? Report(decoding: bytes) else { return nil }
    let (number, version) = (report.value.number, report.value.version)
    guard report.isChange else { return .saw(RegisterState(value: number, version: version)) }
    return .written(version: version, number: number)
  }
}

extension SimulationPlan {
  /// The state machine of an application, if the nodes run one.
  var machine: (any ReplicatedMachine)? {
    application?.machine ?? (workload.machine > 0 ? TypedMachine<TallyMachine>() : nil)
  }

  /// What the nodes speak of the log.
  var features: Features {
    var features = Features.current
    let version = application?.version ?? (workload.machine > 0 ? 1 : 0)
    features.level = features.level.with(machine: version)
    return features
  }
}

extension TallyMachine.Command {
  func encode(into bytes: inout [UInt8]) { bytes += [place, UInt8(bitPattern: change)] }

  init(decoding bytes: [UInt8]) throws {
    guard bytes.count == 2 else { throw ValueDecodingError("it is no command") }
    place = bytes[0]
    change = Int8(bitPattern: bytes[1])
  }
}

extension TallyMachine.Value {
  func encode(into bytes: inout [UInt8]) {
    bytes.append(littleEndian: UInt64(bitPattern: number))
    bytes.append(littleEndian: version)
  }

  init(decoding bytes: [UInt8]) throws {
    var input = bytes.span
    number = Int64(bitPattern: try input.read(UInt64.self))
    version = try input.read()
    try input.expectEnd()
  }
}

extension TallyMachine.Report {
  func encode(into bytes: inout [UInt8]) {
    bytes.append(isChange ? 1 : 0)
    value.encode(into: &bytes)
  }

  init(decoding bytes: [UInt8]) throws {
    isChange = bytes.first == 1
    value = try TallyMachine.Value(decoding: Array(bytes.dropFirst()))
  }
}

import RoostCLI
import RoostNode
import RoostValues

/// A state machine that stores one value per key, for comparison with native puts.
struct Values: StateMachine {
  /// A 16-byte key followed by its value.
  struct Command: Storable {
    let bytes: [UInt8]

    init(decoding bytes: [UInt8]) throws { self.bytes = bytes }
    func encode(into bytes: inout [UInt8]) { bytes += self.bytes }
  }

  private var values: [Key: Command] = [:]

  mutating func apply(_ command: Command, at context: ApplyContext) -> Command {
    values[Key(bytes: Array(command.bytes.prefix(16)))] = command
    return Command(length: values.count)
  }

  func save(to parts: inout PartWriter<Command>) {
    parts.write(contentsOf: values.values)
  }

  mutating func restore(_ part: Command) { _ = apply(part, at: ApplyContext()) }
}

extension Values.Command {
  /// Creates a response that encodes `length` in eight little-endian bytes.
  init(length: Int) {
    bytes = (0..<8).map { UInt8(truncatingIfNeeded: length >> (8 * $0)) }
  }
}

/// A cluster node for `kvbench apply`, equivalent to `kvd` with an application state machine.
enum BenchMember {
  private static let optionTable = [
    Option("id", .integer(1...UInt64.max), help: nil),
    Option("cluster-id", .text("HEX"), help: nil),
    Option("peers", .text("LIST"), help: nil),
    Option("data-dir", .text("DIR"), help: nil),
    Option("bootstrap", help: nil),
  ]

  static func run(_ commandLine: [String]) async throws {
    // Skip `validate()`, because the command line includes kvd options that this member ignores.
    var arguments = Arguments(commandLine, options: optionTable)
    var configuration = NodeConfiguration(
      id: MemberID(try arguments.unsigned("id")),
      cluster: RoostClusterID(
        try arguments.parse("cluster-id", expected: "a hex ID") { UInt64($0, radix: 16) }
      ),
      peers: try NodeConfiguration.parsePeers(arguments.string("peers")),
      dataDirectory: try arguments.string("data-dir")
    )
    configuration.startMode = arguments.flag("bootstrap") ? .bootstrap : .join
    configuration.stateMachine = Values.self
    try await ClusterNode(configuration).run()
  }
}

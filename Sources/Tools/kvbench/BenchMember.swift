import RoostCLI
import RoostNode
import RoostValues

/// A state machine that does what puts do: it keeps a value for each key.
struct Values: StateMachine {
  /// A key of 16 bytes and its value, as they come.
  struct Command: Storable {
    let bytes: [UInt8]

    init(decoding bytes: [UInt8]) throws { self.bytes = bytes }
    func encode(into bytes: inout [UInt8]) { bytes += self.bytes }
  }

  private var values: [Key: Command] = [:]

  mutating func apply(_ command: Command, at moment: ApplyContext) -> Command {
    values[Key(bytes: Array(command.bytes.prefix(16)))] = command
    return Command(length: values.count)
  }

  var parts: [Command] { Array(values.values) }

  mutating func restore(_ part: Command) { _ = apply(part, at: ApplyContext()) }
}

extension Values.Command {
  /// A response of eight bytes.
  init(length: Int) {
    bytes = (0..<8).map { UInt8(truncatingIfNeeded: length >> (8 * $0)) }
  }
}

/// A member of the cluster that `kvbench apply` asks: `kvd` with a state machine.
enum BenchMember {
  private static let optionTable = [
    Option("id", .integer(1...UInt64.max), help: nil),
    Option("cluster-id", .text("HEX"), aliases: ["cluster"], help: nil),
    Option("peers", .text("LIST"), help: nil),
    Option("data-dir", .text("DIR"), aliases: ["data"], help: nil),
    Option("bootstrap", aliases: ["found"], help: nil),
  ]

  static func run(_ words: [String]) async throws {
    // Not validated, because the arguments include kvd options that this member ignores.
    var arguments = Arguments(words, options: optionTable)
    var configuration = NodeConfiguration(
      id: try arguments.unsigned("id"),
      cluster: try arguments.parse("cluster-id", expected: "a hex ID") { UInt64($0, radix: 16) },
      peers: try NodeConfiguration.parsePeers(arguments.string("peers")),
      dataDirectory: try arguments.string("data-dir")
    )
    configuration.allowsBootstrap = arguments.flag("bootstrap")
    configuration.run(Values.self)
    try await ClusterNode(configuration).run()
  }
}

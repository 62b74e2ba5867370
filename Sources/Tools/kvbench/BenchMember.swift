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

  mutating func apply(_ command: Command, at moment: Moment) -> Command {
    values[Key(bytes: Array(command.bytes.prefix(16)))] = command
    return Command(length: values.count)
  }

  var parts: [Command] { Array(values.values) }

  mutating func restore(_ part: Command) { _ = apply(part, at: Moment()) }
}

extension Values.Command {
  /// A response of eight bytes.
  init(length: Int) {
    bytes = (0..<8).map { UInt8(truncatingIfNeeded: length >> (8 * $0)) }
  }
}

/// A member of the cluster that `kvbench apply` asks: `kvd` with a state machine.
enum BenchMember {
  static func run(_ words: [String]) async throws {
    var values: [String: String] = [:]
    for (place, word) in words.enumerated() where word.hasPrefix("--") {
      values[word] = place + 1 < words.count ? words[place + 1] : ""
    }
    var configuration = NodeConfiguration(
      id: UInt64(values["--id"] ?? "") ?? 0,
      cluster: UInt64(values["--cluster"] ?? "", radix: 16) ?? 0,
      peers: try NodeConfiguration.parsePeers(values["--peers"] ?? ""),
      dataDirectory: values["--data"] ?? ""
    )
    configuration.mayFound = values["--found"] != nil
    configuration.run(Values.self)
    try await ClusterNode(configuration).run()
  }
}

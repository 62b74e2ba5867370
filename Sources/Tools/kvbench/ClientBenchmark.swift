import RoostCLI
import RoostNode

/// Implements `kvbench client`, which measures the public Swift client instead of the protocol.
enum ClientBenchmark {
  private static let taskCount = 64
  private static let keysPerTask = 100
  private static let value = [UInt8](repeating: UInt8(ascii: "v"), count: 256)

  static func run(_ commandLine: [String]) async throws {
    guard commandLine.count == 2, let seconds = Double(commandLine[1]),
      (0.001...3600).contains(seconds)
    else { throw UsageError("expected an endpoint and up to 3600 seconds") }
    try await ClusterClient.with(ClientConfiguration(endpoints: [commandLine[0]])) { cluster in
      let puts = try await rate(for: .seconds(seconds)) { try await cluster.put($0, value) }
      let gets = try await rate(for: .seconds(seconds)) {
        _ = try await cluster.get($0, as: [UInt8].self)
      }
      print(#"{"put":\#(puts),"get":\#(gets)}"#)
    }
  }

  /// Implements `kvbench calls`, which repeats one call so that a tool can count its instructions.
  static func repeatCall(_ commandLine: [String]) async throws {
    guard commandLine.count == 3, let count = Int(commandLine[1]), count >= 0 else {
      throw UsageError("expected a call, a count, and an endpoint or a directory")
    }
    let name = commandLine[0]
    let target = commandLine[2]
    guard name != "apply" else { return try await apply(count, in: target) }
    try await ClusterClient.with(ClientConfiguration(endpoints: [target])) { cluster in
      let bytes = name == "bytes" ? [UInt8](repeating: 1, count: 1_000_000) : value
      try await cluster.put("client", bytes)
      for _ in 0..<count {
        switch name {
        case "put": try await cluster.put("client", bytes)
        case "get": _ = try await cluster.get("client", as: [UInt8].self)
        case "lock": try await cluster.withLock("client") { _ in }
        case "bytes":
          try await cluster.put("client", bytes)
          _ = try await cluster.get("client", as: [UInt8].self)
        default:
          throw UsageError("unknown call '\(name)'; expected put, get, lock, bytes, or apply")
        }
      }
    }
  }

  /// Applies commands through a node in this process.
  private static func apply(_ count: Int, in directory: String) async throws {
    var configuration = NodeConfiguration(
      id: 1,
      cluster: 1,
      peers: [1: "127.0.0.1:0"],
      dataDirectory: directory
    )
    configuration.startMode = .bootstrap
    configuration.stateMachine = Values.self
    configuration.limits.busyPollDuration = .zero
    configuration.usesIOUring = false
    let node = try await ClusterNode(configuration)
    let values = Replicated<Values>(on: try node.client())
    for _ in 0..<count { try await values.apply(Values.Command(decoding: value)) }
    await node.stop()
  }

  /// Returns the number of calls per second that the tasks complete together.
  private static func rate(
    for duration: Duration,
    _ call: @escaping @Sendable (Key) async throws -> Void
  ) async throws -> Int {
    let start = ContinuousClock.now
    let total = try await withThrowingTaskGroup(of: Int.self) { group in
      for task in 0..<taskCount {
        group.addTask {
          var count = 0
          while .now < start + duration {
            try await call("client" / (task * keysPerTask + count % keysPerTask))
            count += 1
          }
          return count
        }
      }
      return try await group.reduce(0, +)
    }
    return Int(Duration.seconds(total) / start.duration(to: .now))
  }
}

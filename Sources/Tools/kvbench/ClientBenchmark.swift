import RoostCLI
import RoostNode

/// Implements `kvbench client`, which measures the public Swift client instead of the protocol.
enum ClientBenchmark {
  private static let taskCount = 64
  private static let keysPerTask = 100

  static func run(_ commandLine: [String]) async throws {
    guard commandLine.count == 2, let seconds = Double(commandLine[1]),
      (0.001...3600).contains(seconds)
    else { throw UsageError("expected an endpoint and up to 3600 seconds") }
    let value = [UInt8](repeating: UInt8(ascii: "v"), count: 256)
    try await ClusterClient.with(ClientConfiguration(endpoints: [commandLine[0]])) { cluster in
      let puts = try await rate(for: .seconds(seconds)) { try await cluster.put($0, value) }
      let gets = try await rate(for: .seconds(seconds)) {
        _ = try await cluster.get($0, as: [UInt8].self)
      }
      print(#"{"put":\#(puts),"get":\#(gets)}"#)
    }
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

import Foundation
import RoostRecipes

/// Ten tasks that take one lock again and again, and write under it; several such processes must never meet.
///
/// For each body that held the lock to its end the program prints the token, and the moments of begin and end on this
/// machine's clock. `Tests/Lint/examples.sh` checks that no two overlap and that no write of a lost grant got in.
@main struct Holders {
  static func main() async throws {
    let seconds = CommandLine.arguments.dropFirst().first.flatMap { Double($0) } ?? 10
    var configuration = ClientConfiguration.fromEnvironment()
    configuration.timeout = .seconds(30)
    configuration.sessionLifetime = .seconds(2)
    let end = uptime + seconds
    try await Cluster.with(configuration) { cluster in
      try await withThrowingTaskGroup(of: Void.self) { group in
        for _ in 0..<10 {
          group.addTask {
            while uptime < end { try await hold(cluster) }
          }
        }
        try await group.waitForAll()
      }
    }
  }

  /// Seconds on a clock that all processes of this machine share.
  static var uptime: Double { ProcessInfo.processInfo.systemUptime }

  static func hold(_ cluster: Cluster) async throws {
    do {
      let (token, begin, end) = try await cluster.withLock("one") { grant in
        let begin = uptime
        let count = try await cluster.get("count", as: Int.self)?.value ?? 0
        try await Task.sleep(for: .milliseconds(5))
        // Both or none; and neither if the lock is not held any more.
        var write = TransactionRequest()
        write.put("count", count + 1, under: grant)
        write.put("by" / grant.token, true)
        try await cluster.perform(write)
        return (grant.token, begin, uptime)
      }
      print(token, begin, end)
    } catch let error as ClientError where error.code == .lockLost || error.code == .fenced {
      // This process was frozen, or the cluster away, for longer than the lock lives.
      print("lost")
    }
  }
}

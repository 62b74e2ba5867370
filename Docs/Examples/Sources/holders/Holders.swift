import Foundation
import RoostRecipes

/// A stress test in which ten tasks repeatedly acquire one lock and make fenced writes.
///
/// Prints the fencing token, start time, and end time of each completed critical section.
/// `Tests/Lint/examples.sh` runs several instances and checks that critical sections never overlap
/// and that no write with a stale token is applied.
@main struct Holders {
  static func main() async throws {
    let seconds = CommandLine.arguments.dropFirst().first.flatMap { Double($0) } ?? 10
    var configuration = ClientConfiguration.fromEnvironment()
    configuration.timeout = .seconds(30)
    configuration.sessionLifetime = .seconds(2)
    let deadline = uptime + seconds
    try await ClusterClient.with(configuration) { cluster in
      try await withThrowingTaskGroup(of: Void.self) { group in
        for _ in 0..<10 {
          group.addTask {
            while uptime < deadline { try await incrementUnderLock(cluster) }
          }
        }
        try await group.waitForAll()
      }
    }
  }

  /// The system uptime in seconds, which is comparable across processes on this machine.
  static var uptime: Double { ProcessInfo.processInfo.systemUptime }

  static func incrementUnderLock(_ cluster: ClusterClient) async throws {
    do {
      let (token, start, end) = try await cluster.withLock("one") { grant in
        let start = uptime
        let count = try await cluster.get("count", as: Int.self)?.value ?? 0
        try await Task.sleep(for: .milliseconds(5))
        // The writes are atomic, so both are rejected if the lock has been lost.
        var transaction = TransactionRequest()
        transaction.put("count", count + 1, under: grant)
        transaction.put("by" / grant.token, true)
        try await cluster.perform(transaction)
        return (grant.token, start, uptime)
      }
      print(token, start, end)
    } catch let error as RoostError where error.code == .lockLost || error.code == .fenced {
      // The lock expired while this process was paused or the cluster was unavailable.
      print("lost")
    }
  }
}

import RoostRecipes

/// Runs jobs at intervals.
///
/// Run it on several machines. One instance is active, and a standby takes over if it fails.
@main struct Scheduler {
  static let jobs: [Key: Duration] = ["report": .seconds(2), "cleanup": .seconds(3)]

  static func main() async throws {
    let name = CommandLine.arguments.dropFirst().first ?? "scheduler"
    try await ClusterClient.with(.fromEnvironment()) { cluster in
      let election = Election<String>("scheduler", in: cluster)
      try await election.lead(as: name) { grant in
        print("\(name) is the leader")
        try await run(in: cluster.namespace("cooldowns"), as: name, under: grant)
      }
    }
  }

  /// Runs each job whenever its cooldown key, whose TTL is the job's interval, has expired.
  static func run(in cooldowns: Namespace, as name: String, under grant: Grant) async throws {
    let mirror = try await cooldowns.mirror(as: String.self)
    while true {
      for (job, interval) in jobs where mirror[job] == nil {
        // Create the key first, so that a crash skips one run instead of repeating it.
        guard try await cooldowns.create(job, name, expiration: .time(interval), under: grant)
        else { continue }
        print("\(name) is running \(job)")
      }
      // Wait for a cooldown key to expire.
      try await mirror.wait { mirror in jobs.keys.contains { mirror[$0] == nil } }
    }
  }
}

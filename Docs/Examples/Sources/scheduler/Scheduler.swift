import RoostRecipes

/// Runs jobs at intervals.
///
/// Start it on several machines: one of them is active, and another takes over if it dies.
@main struct Scheduler {
  static let jobs: [Key: Duration] = ["report": .seconds(2), "cleanup": .seconds(3)]

  static func main() async throws {
    let name = CommandLine.arguments.dropFirst().first ?? "scheduler"
    try await Cluster.with(.fromEnvironment()) { cluster in
      let election = Election<String>("scheduler", in: cluster)
      try await election.lead(as: name) { grant in
        print("\(name) leads")
        try await run(in: cluster.namespace("rests"), as: name, under: grant)
      }
    }
  }

  /// A job rests after each run: its key is there until the cluster's clock ends it.
  static func run(in rests: Namespace, as name: String, under grant: Grant) async throws {
    let resting = try await rests.mirror(as: String.self)
    while true {
      for (job, interval) in jobs where resting[job] == nil {
        // Written first: if this process dies now, the job is left out once instead of run twice.
        guard try await rests.create(job, name, expiration: .time(interval), under: grant) else {
          continue
        }
        print("\(name) runs \(job)")
      }
      // Woken when a rest ends.
      try await resting.wait { resting in jobs.keys.contains { resting[$0] == nil } }
    }
  }
}

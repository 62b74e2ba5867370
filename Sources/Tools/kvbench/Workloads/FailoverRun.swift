import RoostPlatform
import Glibc

/// Measures the time from killing or freezing the leader until a new write succeeds.
///
/// A write is attempted on each surviving node every 5 ms. Only writes started after the kill
/// count.
struct FailoverRun {
  let options: LoadOptions
  let cluster: LocalCluster?

  func run() throws(LoadError) -> [JSONLine] {
    guard let cluster else { return [try killOnce()] }
    var times: [Double] = []
    for _ in 0..<options.kills {
      let leader = try LeaderSearch(options: options).run()
      guard let leaderIndex = cluster.addresses.firstIndex(of: leader) else {
        throw LoadError("leader \(leader) is not a member of the local cluster")
      }
      var survivors = options
      survivors.endpoints = cluster.addresses.filter { $0 != leader }
      times.append(try measure(survivors, leader: cluster.processes[leaderIndex]))
      cluster.kill(leaderIndex + 1)
      try cluster.start(leaderIndex + 1)
      var probeOptions = options
      probeOptions.endpoints = [leader]
      // Wait for the restarted node to recover before killing the next leader.
      _ = try ProbeRun(options: probeOptions).run()
    }
    return [report(times)]
  }

  /// Kills or freezes the first process of an external cluster without restarting it.
  private func killOnce() throws(LoadError) -> JSONLine {
    guard let process = options.processes.first, options.endpoints.count > 1 else {
      throw LoadError("failover requires --endpoints and --pids, with the leader first in both")
    }
    var survivors = options
    survivors.endpoints.removeFirst()
    return report([try measure(survivors, leader: process)])
  }

  /// Returns the time from the kill to the first successful write, in milliseconds.
  private func measure(_ options: LoadOptions, leader: Int32) throws(LoadError) -> Double {
    let prober = try WriteProber(options)
    defer { prober.close() }
    // Warm up so that connections are established.
    let start = SystemClock.monotonicNanoseconds()
    let warmUpEnd = start + 1_000_000_000 + SystemRandom.next() % 100_000_000
    _ = try prober.run(since: .max, until: warmUpEnd)
    guard prober.successCount > 0 else {
      throw LoadError("no write succeeded during warm-up: \(prober.lastError)")
    }
    _ = Glibc.kill(leader, options.freezesLeader ? SIGSTOP : SIGKILL)
    let killTime = SystemClock.monotonicNanoseconds()
    guard let end = try prober.run(since: killTime, until: killTime + 60_000_000_000) else {
      throw LoadError("no write succeeded within 60 s: \(prober.lastError)")
    }
    return Double(end - killTime) / 1e6
  }

  private func report(_ times: [Double]) -> JSONLine {
    let sorted = times.sorted()
    var line = JSONLine(options)
    line.add("kills", times.count)
    line.add("median_ms", sorted[sorted.count / 2], digits: 1)
    line.add("min_ms", sorted.first ?? 0, digits: 1)
    line.add("max_ms", sorted.last ?? 0, digits: 1)
    return line
  }
}

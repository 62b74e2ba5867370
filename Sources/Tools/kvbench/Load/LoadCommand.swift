import RoostBase
import RoostPlatform

/// Implements `kvbench WORKLOAD`, starting a local cluster if no endpoints are given.
struct LoadCommand {
  /// Runs the workload, prints its results, and returns the exit code.
  static func run(_ workload: Workload, _ arguments: [String]) -> Int32 {
    do throws(LoadError) {
      let options = try LoadOptions(workload, parsing: arguments)
      LoadProgress.blockSignals()
      for line in try run(options) { print(line) }
      return 0
    } catch {
      Process.printError("kvbench \(workload.rawValue): \(error)")
      return 1
    }
  }

  private static func run(_ baseOptions: LoadOptions) throws(LoadError) -> [JSONLine] {
    guard baseOptions.endpoints.isEmpty else { return try run(baseOptions, on: nil) }
    let cluster = try LocalCluster(baseOptions)
    defer { cluster.shutDown() }
    var options = baseOptions
    options.endpoints = cluster.addresses
    options.processes = cluster.processes
    do throws(LoadError) {
      return try run(options, on: cluster)
    } catch {
      // Include the logs in the error, because shutting down the cluster deletes them.
      throw LoadError("\(error)\(cluster.lastLogLines)")
    }
  }

  private static func run(
    _ options: LoadOptions,
    on cluster: LocalCluster?
  ) throws(LoadError) -> [JSONLine] {
    switch options.workload {
    case .fill:
      let (seconds, statistics) = try Fill(options: options, target: try target(options)).run()
      var line = JSONLine(options)
      line.add("keys", options.keys)
      line.add("seconds", seconds, digits: 2)
      line.add("per_second", Double(statistics.successCount) / seconds, digits: 1)
      return [line]
    case .watch: return [try WatchRun(options: options, target: try target(options)).run()]
    case .lease: return try LeaseRun(options: options, target: try target(options)).run()
    case .failover:
      _ = try target(options)
      return try FailoverRun(options: options, cluster: cluster).run()
    case .probe: return [try ProbeRun(options: options).run()]
    case .load:
      return [
        try BulkLoadRun(options: options, target: try target(options), cluster: cluster).run()
      ]
    case .put, .apply, .get, .staleGet, .mix, .lock, .contendedLock:
      return [try KeyRun(options: options, target: try target(options)).run()]
    }
  }

  /// Returns the leader's address, which must be the first endpoint of any system but Roost.
  ///
  /// Also warns about the nodes that run a debug build.
  private static func target(_ options: LoadOptions) throws(LoadError) -> [SocketAddress] {
    let leader =
      options.system == .roost
      ? [try LeaderSearch(options: options).run()] : Array(options.endpoints.prefix(1))
    for address in try debugNodes(options) {
      Process.printError("warning: \(address) runs a debug build, which is several times slower")
    }
    return leader
  }

  /// Returns the endpoints that answer within the timeout and run a debug build of Roost.
  static func debugNodes(
    _ options: LoadOptions,
    timeoutNanoseconds: UInt64 = 1_000_000_000
  ) throws(LoadError) -> [SocketAddress] {
    // Roost serves the etcd and Redis protocols on its native port. Other servers ignore the probe.
    guard [.roost, .etcd, .redis].contains(options.system) else { return [] }
    var options = options
    options.system = .roost
    let load = try Load(options)
    defer { load.close() }
    return try load.probeNodes(timeoutNanoseconds: timeoutNanoseconds)
      .filter { $0.version?.hasSuffix(Program.debugSuffix) == true }
      .map(\.address)
  }
}

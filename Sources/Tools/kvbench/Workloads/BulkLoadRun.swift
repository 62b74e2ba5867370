import RoostPlatform

/// Measures bulk write throughput, memory per node, and the time to restart the cluster.
struct BulkLoadRun {
  let options: LoadOptions
  let target: [SocketAddress]
  let cluster: LocalCluster?

  func run() throws(LoadError) -> JSONLine {
    let (seconds, statistics) = try Fill(options: options, target: target).run()
    var line = JSONLine(options)
    line.add("keys", options.keys)
    line.add("key_bytes", options.keyBytes)
    line.add("value_bytes", options.valueBytes)
    line.add("seconds", seconds, digits: 2)
    line.add("per_second", Double(statistics.successCount) / seconds, digits: 0)
    line.add("", statistics.latencies)
    // Give followers time to apply committed entries, and garbage collectors time to run.
    Thread.sleep(for: .seconds(3))
    let resident = options.processes.map { ServerMeter.residentBytes(of: $0) }.sorted()
    for (index, bytes) in resident.enumerated() {
      line.add("rss_mb_\(index + 1)", Double(bytes) / 1_048_576, digits: 1)
    }
    if let cluster {
      line.add("disk_mb", Double(cluster.diskBytes) / 1_048_576, digits: 1)
      for node in 1...options.nodes { cluster.kill(node) }
      for node in 1...options.nodes { try cluster.start(node) }
      var probe = options
      probe.seconds = 120
      let meter = Meter()
      _ = try ProbeRun(options: probe).run()
      line.add("restart_seconds", meter.wallSeconds, digits: 2)
    }
    return line
  }
}

import RoostPlatform
import Glibc

/// Measures event throughput and latency with one writer and many watchers.
struct WatchRun {
  let options: LoadOptions
  let target: [SocketAddress]

  func run() throws(LoadError) -> JSONLine {
    // Create the key first, because some systems can only watch existing keys.
    var fillOptions = options
    fillOptions.keys = 100
    fillOptions.clients = 1
    try Fill(options: fillOptions, target: target).run()

    try waitForServers(within: 20)
    let load = try Load(options)
    load.addConnections(options.connections, to: target)
    let watchesPerConnection = min(
      options.system.maxWatchesPerConnection,
      (options.watchers + 99) / 100
    )
    let connections = (options.watchers + watchesPerConnection - 1) / watchesPerConnection
    load.addConnections(connections, to: options.endpoints, areWatchers: true)
    try load.connect(within: 40)
    defer { load.close() }
    try subscribe(load, watchesPerConnection)
    let measurement = try KeyRun.measure(load)
    var line = measurement.report(options, load.statistics)
    line.add("watchers", options.watchers)
    line.add("watcher_connections", connections)
    line.add("events", load.statistics.events.count)
    line.add(
      "events_per_second",
      Double(load.statistics.events.count) / measurement.seconds,
      digits: 0
    )
    line.add("event_", load.statistics.events)
    let events = Double(max(load.statistics.events.count, 1))
    line.add("server_cpu_us_per_event", measurement.serverSeconds / events * 1e6, digits: 3)
    try load.drain()
    let eventCounts = load.connections.flatMap(\.eventCounts)
    if let minCount = eventCounts.min(), let maxCount = eventCounts.max() {
      line.add("watcher_events_min", minCount)
      line.add("watcher_events_max", maxCount)
    }
    try load.closeSessions()
    return line
  }

  /// Waits until every server accepts connections.
  ///
  /// A server may still be starting even though the others have elected a leader.
  private func waitForServers(within seconds: UInt64) throws(LoadError) {
    let load = try Load(options)
    load.toleratesDisconnects = true
    load.addConnections(options.endpoints.count, to: options.endpoints, areWatchers: true)
    defer { load.close() }
    load.readClock()
    let deadline = load.now + seconds * 1_000_000_000
    while let pendingConnection = load.connections.first(where: { !$0.isReady }) {
      for connection in load.connections where connection.isClosed {
        usleep(2000)
        do throws(SystemError) { try connection.open() } catch { throw LoadError("\(error)") }
      }
      try load.turn(until: load.now + 10_000_000)
      guard load.now < deadline else {
        throw LoadError(
          "timed out connecting to \(pendingConnection.address): \(load.statistics.lastError)"
        )
      }
    }
  }

  private func subscribe(_ load: Load, _ watchesPerConnection: Int) throws(LoadError) {
    var remaining = options.watchers
    for connection in load.connections where connection.isWatcher {
      try connection.subscribe(min(watchesPerConnection, remaining))
      remaining -= min(watchesPerConnection, remaining)
      try connection.flush()
    }
    load.readClock()
    let deadline = load.now + 30_000_000_000
    while load.connections.reduce(0, { $0 + $1.confirmedWatches }) < options.watchers {
      try load.turn(until: load.now + 10_000_000)
      let confirmed = load.connections.reduce(0) { $0 + $1.confirmedWatches }
      guard load.now < deadline else {
        throw LoadError("only \(confirmed) of \(options.watchers) watches were confirmed in 30 s")
      }
    }
  }
}

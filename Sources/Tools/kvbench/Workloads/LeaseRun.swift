import RoostPlatform

/// Grants leases and then renews them in a closed loop, one lease per request.
struct LeaseRun {
  let options: LoadOptions
  let target: [SocketAddress]

  func run() throws(LoadError) -> [JSONLine] {
    var renewalOptions = options
    renewalOptions.clients = options.leases
    renewalOptions.connections = min(max(options.connections, 100), renewalOptions.clients)
    let load = try Load(renewalOptions)
    load.addConnections(renewalOptions.connections, to: target)
    try load.connect()
    defer { load.close() }
    let grantReport = try grant(load)
    let measurement = try KeyRun.measure(load)
    var line = measurement.report(renewalOptions, load.statistics)
    line.add("leases", options.leases)
    try load.drain()
    try load.closeSessions()
    return [grantReport, line]
  }

  /// Grants one lease per slot, with up to `options.clients` requests in flight.
  private func grant(_ load: Load) throws(LoadError) -> JSONLine {
    var progress = LoadProgress("grant", isQuiet: options.isQuiet, now: load.now)
    defer { progress.end() }
    load.mode = .stopped
    load.readClock()
    var measurement = Measurement(load.options, load.statistics)
    load.statistics.beginMeasuring()
    var next = 0
    while load.statistics.successCount < UInt64(options.leases) {
      guard load.statistics.errors == 0 else {
        throw LoadError("failed to grant a lease: \(load.statistics.lastError)")
      }
      while next < options.leases, next < Int(load.statistics.successCount) + options.clients {
        try load.issue(next, .grantLease, at: load.now, on: load.connection(of: next))
        next += 1
      }
      try load.flushPending()
      try load.turn(until: load.now + 100_000_000)
      try progress.update(load.statistics, now: load.now)
    }
    measurement.end(load.statistics)
    load.statistics.endMeasuring()
    var line = measurement.report(options, load.statistics)
    line.add("part", "grant")
    return line
  }
}

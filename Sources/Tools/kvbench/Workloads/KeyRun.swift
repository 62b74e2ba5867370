import RoostPlatform

/// Runs the put, get, and lock workloads, in which each slot issues requests independently.
struct KeyRun {
  let options: LoadOptions
  let target: [SocketAddress]

  func run() throws(LoadError) -> JSONLine {
    if options.prefillsKeys, options.workload.needsKeys {
      try Fill(options: options, target: target).run()
    }
    let load = try Load(options)
    load.addConnections(options.connections, to: target)
    try load.connect()
    defer { load.close() }
    let measurement = try Self.measure(load)
    try load.drain()
    try load.closeSessions()
    return measurement.report(options, load.statistics)
  }

  /// Runs the warm-up period followed by the measurement period.
  static func measure(_ load: Load) throws(LoadError) -> Measurement {
    let options = load.options
    var progress = LoadProgress(options.workload.rawValue, isQuiet: options.isQuiet, now: load.now)
    defer { progress.end() }
    load.readClock()
    let start = load.now
    let warmUpEnd = start + UInt64(max(options.warmUp, 0) * 1e9)
    let end = warmUpEnd + UInt64(options.seconds * 1e9)
    let schedule = options.rate.map { Schedule(perSecond: $0, start: start) }
    try load.start(schedule.map { .openLoop($0) } ?? .closedLoop)
    while load.now < warmUpEnd {
      try load.turn(until: min(warmUpEnd, nextWakeUp(load)))
      try progress.update(load.statistics, now: load.now)
    }
    var measurement = Measurement(options, load.statistics)
    load.statistics.beginMeasuring()
    while load.now < end {
      try load.turn(until: min(end, nextWakeUp(load)))
      guard progress.tick(load.statistics, now: load.now) else { break }
    }
    load.statistics.endMeasuring()
    measurement.end(load.statistics)
    if case .openLoop(let schedule) = load.mode {
      measurement.backlog = schedule.backlog(at: load.now)
    }
    return measurement
  }

  /// Returns the deadline for the next poll, which is at most 100 ms away.
  ///
  /// The deadline is earlier if an open-loop request is due sooner and a slot is free to send it.
  private static func nextWakeUp(_ load: Load) -> UInt64 {
    let pollDeadline = load.now + 100_000_000
    guard case .openLoop(let schedule) = load.mode, !load.idleSlots.isEmpty else {
      return pollDeadline
    }
    return min(pollDeadline, schedule.next)
  }
}

/// Writes every key once, using high concurrency.
struct Fill {
  let options: LoadOptions
  let target: [SocketAddress]

  /// Writes the keys and returns the elapsed time and statistics.
  @discardableResult
  func run() throws(LoadError) -> (seconds: Double, statistics: LoadStatistics) {
    var options = options
    options.clients = min(max(options.clients, 500), Int(clamping: options.keys))
    options.connections = min(max(options.connections, 50), options.clients)
    let load = try Load(options)
    load.isFilling = true
    load.addConnections(options.connections, to: target)
    try load.connect()
    defer { load.close() }
    var progress = LoadProgress("fill", isQuiet: options.isQuiet, now: load.now)
    defer { progress.end() }
    load.readClock()
    let start = load.now
    load.statistics.beginMeasuring()
    try load.start(.fill)
    while load.idleSlots.count < load.slotCount {
      try load.turn(until: load.now + 100_000_000)
      try progress.update(load.statistics, now: load.now)
    }
    let seconds = Double(load.now - start) / 1e9
    guard load.statistics.errors == 0 else {
      throw LoadError(
        "failed to write \(load.statistics.errors) keys: \(load.statistics.lastError)"
      )
    }
    try load.closeSessions()
    return (seconds, load.statistics)
  }
}

import RoostPlatform

/// Puts, reads and own locks: every slot asks for itself.
struct KeyRun {
  let options: LoadOptions
  let target: [SocketAddress]

  func run() throws(LoadError) -> JSONLine {
    if options.fills, options.verb.needsKeys {
      try Fill(options: options, target: target).run()
    }
    let load = try Load(options)
    load.addLinks(options.connections, to: target)
    try load.connect()
    defer { load.close() }
    let measurement = try Self.measure(load)
    try load.drain()
    try load.closeSessions()
    return measurement.report(options, load.statistics)
  }

  /// Lets every slot work through the warm-up, and then counts.
  static func measure(_ load: Load) throws(LoadError) -> Measurement {
    let options = load.options
    var progress = LoadProgress(options.verb.rawValue, isQuiet: options.isQuiet, now: load.now)
    defer { progress.end() }
    load.readClock()
    let start = load.now
    let begin = start + UInt64(max(options.warmUp, 0) * 1e9)
    let end = begin + UInt64(options.seconds * 1e9)
    let schedule = options.rate.map { Schedule(perSecond: $0, start: start) }
    try load.start(schedule.map { .open($0) } ?? .closed)
    while load.now < begin {
      try load.turn(until: min(begin, wakeUp(load)))
      try progress.update(load.statistics, now: load.now)
    }
    var measurement = Measurement(options, load.statistics)
    load.statistics.beginMeasuring(now: load.now)
    while load.now < end {
      try load.turn(until: min(end, wakeUp(load)))
      guard progress.tick(load.statistics, now: load.now) else { break }
    }
    load.statistics.endMeasuring(now: load.now)
    measurement.end(load.statistics)
    if case .open(let schedule) = load.feed { measurement.backlog = schedule.backlog(at: load.now) }
    return measurement
  }

  /// When the engine has to look again at the latest: at the next arrival, if a slot is free for it.
  private static func wakeUp(_ load: Load) -> UInt64 {
    let look = load.now + 100_000_000
    guard case .open(let schedule) = load.feed, !load.idle.isEmpty else { return look }
    return min(look, schedule.next)
  }
}

/// Writes every key once, with enough under way to be quick.
struct Fill {
  let options: LoadOptions
  let target: [SocketAddress]

  /// Answers how long it took, in seconds.
  @discardableResult
  func run() throws(LoadError) -> (seconds: Double, tally: LoadStatistics) {
    var options = options
    options.clients = min(max(options.clients, 500), Int(clamping: options.keys))
    options.connections = min(max(options.connections, 50), options.clients)
    let load = try Load(options)
    load.isFilling = true
    load.addLinks(options.connections, to: target)
    try load.connect()
    defer { load.close() }
    var progress = LoadProgress("fill", isQuiet: options.isQuiet, now: load.now)
    defer { progress.end() }
    load.readClock()
    let start = load.now
    load.statistics.beginMeasuring(now: load.now)
    try load.start(.fill)
    while load.idle.count < load.slotCount {
      try load.turn(until: load.now + 100_000_000)
      try progress.update(load.statistics, now: load.now)
    }
    let seconds = Double(load.now - start) / 1e9
    guard load.statistics.errors == 0 else {
      throw LoadError(
        "\(load.statistics.errors) keys were not written: \(load.statistics.lastError)"
      )
    }
    try load.closeSessions()
    return (seconds, load.statistics)
  }
}

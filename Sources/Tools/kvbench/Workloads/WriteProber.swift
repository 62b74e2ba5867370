import RoostPlatform

/// Repeatedly attempts writes on every endpoint until one succeeds, ignoring failures.
final class WriteProber {
  private let load: Load
  private let interval: UInt64 = 5_000_000
  private var nextProbeTime: UInt64

  /// The completion time of the first successful write that started at or after `since`.
  private var completedAt: UInt64?
  private var since = UInt64.max

  init(_ options: LoadOptions) throws(LoadError) {
    var options = options
    // Allocate enough slots per connection for a few seconds of outstanding attempts.
    options.connections = options.endpoints.count
    options.clients = 400 * options.connections
    load = try Load(options)
    load.toleratesDisconnects = true
    load.addConnections(options.connections, to: options.endpoints)
    nextProbeTime = load.now
    load.observer = { [unowned self] slot, succeeded in
      guard succeeded, completedAt == nil, load.slots[slot].scheduledAt >= since else { return }
      completedAt = load.now
    }
  }

  var lastError: String { load.statistics.lastError }
  var successCount: UInt64 { load.statistics.successCount }

  /// Returns the completion time of the first successful write that started at or after `since`, or
  /// `nil` on timeout.
  func run(since: UInt64, until deadline: UInt64) throws(LoadError) -> UInt64? {
    self.since = since
    completedAt = nil
    load.readClock()
    while load.now < deadline, completedAt == nil {
      if load.now >= nextProbeTime {
        nextProbeTime = load.now + interval
        try probeAllEndpoints()
      }
      try load.turn(until: min(nextProbeTime, deadline))
    }
    return completedAt
  }

  private func probeAllEndpoints() throws(LoadError) {
    for connection in load.connections {
      if connection.isClosed {
        do throws(SystemError) { try connection.open() } catch { connection.close() }
      } else if connection.isReady {
        let slots = stride(from: connection.index, to: load.slotCount, by: load.workConnectionCount)
        guard let slot = slots.first(where: { !load.slots[$0].isBusy }) else { continue }
        load.slots[slot].key = UInt64(slot)
        try load.issue(slot, .put, at: load.now, on: connection)
      }
    }
    try load.flushPending()
  }

  func close() { load.close() }
}

/// Measures the time until a cluster accepts a write, such as after startup or a leader failure.
struct ProbeRun {
  let options: LoadOptions

  func run() throws(LoadError) -> JSONLine {
    let prober = try WriteProber(options)
    defer { prober.close() }
    let start = SystemClock.monotonicNanoseconds()
    let deadline = start + UInt64(max(options.seconds, 60) * 1e9)
    guard let completedAt = try prober.run(since: start, until: deadline) else {
      throw LoadError("no write succeeded: \(prober.lastError)")
    }
    var line = JSONLine(options)
    line.add("milliseconds", Double(completedAt - start) / 1e6, digits: 1)
    return line
  }
}

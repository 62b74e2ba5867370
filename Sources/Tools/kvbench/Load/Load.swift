import RoostBase
import RoostPlatform

/// A single-threaded load generator.
///
/// It runs the event loop and owns the connections, request slots, and statistics. The workload
/// determines which requests to issue, and ``BenchConnection`` subclasses encode and decode them.
final class Load {
  /// The policy for issuing requests.
  enum Mode {
    case stopped
    /// Writes every key once, in order.
    case fill
    /// Issues a slot's next request as soon as the previous one completes.
    case closedLoop
    case openLoop(Schedule)
  }

  let options: LoadOptions
  /// The TLS certificates, or `nil` for plaintext connections.
  let certificates: TLSCertificates?
  /// A scratch buffer for decrypted input.
  var buffer = [UInt8](repeating: 0, count: 1 << 17)
  let poller: Poller
  private(set) var connections: [BenchConnection] = []
  /// The number of connections that send requests.
  ///
  /// These connections come first in `connections`, followed by the connections that only watch.
  private(set) var workConnectionCount = 0
  let slots: InFlightTable
  let slotCount: Int
  /// The cached monotonic time of the current turn, in nanoseconds.
  private(set) var now: UInt64
  var random: SplitMix64
  let values: ValueSource

  var mode = Mode.stopped
  /// The slots that are waiting for a scheduled request or, in fill mode, have no keys left to
  /// write.
  var idleSlots: [Int] = []
  private var nextKey: UInt64 = 0
  private var connectionsToFlush: [BenchConnection] = []

  var statistics = LoadStatistics()
  /// The time at which the contended lock was last released.
  fileprivate var releasedAt: UInt64?
  /// A lock name prefix that is unique to this run.
  private let lockPrefix: String
  /// Whether the keys being written may not exist yet.
  var isFilling = false
  /// Whether disconnects are expected, such as when servers are killed deliberately.
  var toleratesDisconnects = false
  /// Called when a request completes, with its slot and whether it succeeded.
  var observer: ((Int, Bool) -> Void)?

  init(_ options: LoadOptions) throws(LoadError) {
    self.options = options
    do {
      certificates = try options.caPath.map { (path) throws(TLSError) in
        try TLSCertificates(TLSFiles.Paths(authority: path))
      }
      poller = try Poller()
    } catch { throw LoadError("\(error)") }
    slotCount = options.clients
    slots = InFlightTable(count: options.clients)
    random = SplitMix64(seed: SystemRandom.next())
    values = ValueSource(byteCount: options.valueBytes, seed: random.next())
    now = SystemClock.monotonicNanoseconds()
    lockPrefix = "bench/" + String(random.next(), radix: 36)
  }

  func readClock() { now = SystemClock.monotonicNanoseconds() }

  // MARK: Connections

  /// Adds `count` connections, distributed round-robin across `endpoints`.
  func addConnections(_ count: Int, to endpoints: [SocketAddress], areWatchers: Bool = false) {
    for offset in 0..<count {
      let index = connections.count
      let address = endpoints[offset % endpoints.count]
      let connection = options.system.connectionType.init(
        load: self,
        index: index,
        address: address
      )
      connection.isWatcher = areWatchers
      connections.append(connection)
      if !areWatchers { workConnectionCount += 1 }
    }
  }

  /// Opens all closed connections and waits until every connection is ready.
  func connect(within seconds: Double = 20) throws(LoadError) {
    readClock()
    let deadline = now + UInt64(seconds * 1e9)
    for connection in connections where connection.isClosed {
      do throws(SystemError) { try connection.open() } catch { throw LoadError("\(error)") }
    }
    while let pendingConnection = connections.first(where: { !$0.isReady }) {
      try turn(until: now + 10_000_000)
      guard now < deadline else {
        throw LoadError(
          """
          connection to \(pendingConnection.address) timed out after \(Int(seconds)) s \
          \(statistics.lastError)
          """
        )
      }
    }
  }

  /// Frees a disconnected connection's slots if disconnects are tolerated, and throws otherwise.
  func didDisconnect(_ connection: BenchConnection, cause reason: String) throws(LoadError) {
    statistics.lastError = reason
    guard !toleratesDisconnects else {
      for slot in stride(from: connection.index, to: slotCount, by: max(workConnectionCount, 1)) {
        slots[slot].isBusy = false
      }
      return
    }
    throw LoadError("connection \(connection.index) to \(connection.address): \(reason)")
  }

  /// Stops issuing requests and waits up to three seconds for those in flight to complete.
  func drain() throws(LoadError) {
    mode = .stopped
    let deadline = now + 3_000_000_000
    while !isIdle, now < deadline { try turn(until: now + 50_000_000) }
  }

  func closeSessions() throws(LoadError) {
    for connection in connections { connection.closeSession() }
    try flushPending()
    try turn(until: now + 20_000_000)
  }

  func close() {
    for connection in connections { connection.close() }
    connections = []
    workConnectionCount = 0
  }

  // MARK: Event loop

  /// Runs one event loop iteration, waiting for I/O no later than `deadline`.
  func turn(until deadline: UInt64) throws(LoadError) {
    let eventCount = poller.wait(atMost: deadline > now ? deadline - now : 0)
    readClock()
    for index in 0..<eventCount {
      let ready = poller[index]
      try connections[Int(ready.token)].handle(ready)
    }
    try issueScheduledRequests()
    try flushPending()
  }

  /// Schedules the connection to be flushed at the end of the turn.
  func scheduleFlush(_ connection: BenchConnection) {
    guard !connection.isFlushScheduled else { return }
    connection.isFlushScheduled = true
    connectionsToFlush.append(connection)
  }

  func flushPending() throws(LoadError) {
    guard !connectionsToFlush.isEmpty else { return }
    for connection in connectionsToFlush {
      connection.isFlushScheduled = false
      try connection.flush()
    }
    connectionsToFlush.removeAll(keepingCapacity: true)
  }

  private func issueScheduledRequests() throws(LoadError) {
    guard case .openLoop(var schedule) = mode else { return }
    while !idleSlots.isEmpty, let startTime = schedule.take(by: now) {
      // Each slot has its own lease, so they must take turns.
      let slot = options.workload == .lease ? idleSlots.removeFirst() : idleSlots.removeLast()
      try begin(slot, at: startTime, on: connection(of: slot))
    }
    mode = .openLoop(schedule)
  }

  // MARK: Requests

  func connection(of slot: Int) -> BenchConnection { connections[slot % workConnectionCount] }

  /// Returns the key that ``Cursor/writeKey(_:byteCount:)`` writes.
  func keyBytes(_ key: UInt64) -> [UInt8] {
    let digits = String(key)
    let zeros = max(0, options.keyBytes - 1 - digits.utf8.count)
    return Array(("k" + String(repeating: "0", count: zeros) + digits).utf8)
  }

  /// Returns the name of a slot's lock or lease, which all slots share if the lock is contended.
  func lockName(_ slot: Int) -> String {
    slots[slot].work == .contendedLock ? lockPrefix : "\(lockPrefix)/\(slot)"
  }

  /// Starts issuing requests on all slots.
  func start(_ mode: Mode) throws(LoadError) {
    self.mode = mode
    idleSlots = []
    nextKey = 0
    readClock()
    for slot in 0..<slotCount {
      try issueNext(slot, on: connection(of: slot))
    }
    try issueScheduledRequests()
    try flushPending()
  }

  /// Records a completed request and issues the slot's next request.
  ///
  /// `connection` must be the connection that the slot is assigned to.
  func finish(_ slot: Int, _ succeeded: Bool, on connection: BenchConnection) throws(LoadError) {
    slots[slot].isBusy = false
    if succeeded {
      let latency = now > slots[slot].scheduledAt ? now - slots[slot].scheduledAt : 0
      statistics.record(latency)
    } else {
      statistics.errors += 1
      if statistics.errors > 100_000, statistics.errors > statistics.successCount {
        throw LoadError("too many failed requests: \(statistics.lastError)")
      }
    }
    if let observer { observer(slot, succeeded) }
    try issueNext(slot, on: connection)
  }

  private func issueNext(_ slot: Int, on connection: BenchConnection) throws(LoadError) {
    switch mode {
    case .stopped: return
    case .closedLoop: try begin(slot, at: now, on: connection)
    case .fill:
      guard nextKey < options.keys else { return idleSlots.append(slot) }
      slots[slot].key = nextKey
      nextKey += 1
      try issue(slot, .put, at: now, on: connection)
    case .openLoop: idleSlots.append(slot)
    }
  }

  /// Chooses the workload's next operation and key, and issues the request.
  private func begin(
    _ slot: Int,
    at startTime: UInt64,
    on connection: BenchConnection
  ) throws(LoadError) {
    var work = options.workload.work
    if options.workload == .mix {
      work = random.below(100) < UInt64(options.readPercent) ? .get : .put
    }
    switch work {
    case .put, .get, .staleGet:
      slots[slot].key = options.workload == .watch ? 0 : random.below(options.keys)
    case .lock, .contendedLock, .grantLease, .renewLease:
      slots[slot].key = UInt64(slot)
    }
    try issue(slot, work, at: startTime, on: connection)
  }

  func issue(
    _ slot: Int,
    _ work: Work,
    at startTime: UInt64,
    on connection: BenchConnection
  ) throws(LoadError) {
    slots[slot].work = work
    slots[slot].isBusy = true
    slots[slot].step = 0
    slots[slot].scheduledAt = startTime
    if options.workload == .watch { values.stamp(startTime) }
    try connection.send(slot)
    scheduleFlush(connection)
  }

  /// Records the delivery latency of a watched value.
  ///
  /// `times` is the number of watchers that received the value.
  ///
  /// The value starts with the write's start time, encoded as 16 hexadecimal digits.
  func recordWatchEvent(_ value: Span<UInt8>, times: UInt64 = 1) {
    guard statistics.isMeasuring, value.count >= 16 else { return }
    var startTime: UInt64 = 0
    for index in 0..<16 {
      let byte = value[index]
      startTime = startTime << 4 | UInt64(byte < 58 ? byte &- 48 : byte &- 87) & 15
    }
    statistics.events.add(now > startTime ? now - startTime : 0, times: times)
  }

  var isIdle: Bool { (0..<slotCount).allSatisfy { !slots[$0].isBusy } }
}

/// Lock statistics.
extension Load {
  /// Records that a slot acquired its lock.
  func didAcquire(_ slot: Int) {
    guard statistics.isMeasuring else { return }
    if slots[slot].work == .contendedLock, let releasedAt, now > releasedAt {
      statistics.handovers.add(now - releasedAt)
    }
  }

  /// Records that a slot sent a release request.
  func didRelease(_ slot: Int) {
    if slots[slot].work == .contendedLock { releasedAt = now }
  }
}

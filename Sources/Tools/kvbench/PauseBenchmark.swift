import RoostBase
import RoostStore
import RoostWire

/// Measures the longest time that a single entry, read, or watch update blocks the event loop.
///
/// The scenarios use very large numbers of lock holders, waiters, keys per owner, simultaneous
/// deadlines, and watchers per key.
final class PauseBenchmark {
  private var state = ReplicatedState()
  private var output = AppliedOutput()
  private var time: UInt64 = 1_000_000_000
  private var sessions: [SessionID] = []
  private var sequences: [SessionID: UInt64] = [:]
  /// The number of holders, keys, or watchers in each scenario.
  private let count: Int
  private var longest: UInt64 = 0
  /// A description of the slowest step since the last report, including its page faults.
  private var slowestStep = ""
  private var entries = 0
  /// The number of entries that took over 1 ms since the last report.
  ///
  /// System noise alone makes about one entry in several thousand this slow.
  private var slowEntryCount = 0

  init(count: Int) { self.count = count }

  func run() {
    measureLocks()
    measureKeys()
    measureHistory()
    measureLargeValues()
    measureLeases()
    measureWatches()
    measureWatchPerConnection()
  }

  // MARK: Helpers

  private func reset() {
    state = ReplicatedState()
    sessions = []
    sequences = [:]
  }

  /// Applies requests in a single entry and returns the first reply.
  @discardableResult
  private func apply(_ requests: [Request]) -> Reply? {
    var payload: [UInt8] = []
    for request in requests { RequestBatch.append(request, to: &payload) }
    output.removeAll()
    time += 1000
    let faults = Stopwatch.pageFaults()
    let stopwatch = Stopwatch()
    state.apply(
      payload,
      at: LogIndex(state.appliedIndex.rawValue + 1),
      time: ClusterTime(time),
      into: &output
    )
    let nanoseconds = stopwatch.nanoseconds
    entries += 1
    if nanoseconds > longest {
      longest = nanoseconds
      slowestStep = "entry \(entries), \(Stopwatch.pageFaults() - faults) page faults"
    }
    if nanoseconds > 1_000_000 { slowEntryCount += 1 }
    guard output.replyCount > 0 else { return nil }
    return try? Reply(decodingAll: Array(output.replyBytes[output.replyRange(0)]))
  }

  private func request(_ session: SessionID, _ command: Command) -> Request {
    let sequence = sequences[session, default: 0] + 1
    sequences[session] = sequence
    let identity = RequestIdentity.session(
      session,
      SequenceNumber(sequence),
      firstIncomplete: SequenceNumber(sequence)
    )
    return Request(identity, command)
  }

  private func openSessions(_ count: Int, ttl: UInt64 = 3_600_000) {
    for index in 0..<count {
      let identity = RequestIdentity.oneShot(
        OneShotID(high: 1, low: UInt64(index)),
        expiry: ClusterTime(time + 1_000_000)
      )
      if case .sessionOpened(let opened)? = apply([
        Request(identity, .openSession(OpenSession(ttl: ttl)))
      ]) {
        sessions.append(opened.session)
      }
    }
  }

  /// Measures the entries that `body` applies.
  ///
  /// The measurement includes the empty entries that are applied afterward to finish deferred work.
  private func measure(_ name: String, _ body: () -> Void) {
    (longest, slowEntryCount, entries) = (0, 0, 0)
    body()
    while let due = state.nextDeadline, due <= ClusterTime(time) { apply([]) }
    print(
      """
      \(name): longest \(longest / 1000) us (\(slowestStep)), entries \(entries), over 1 ms \
      \(slowEntryCount)
      """
    )
  }

  private func measureRead(_ name: String, _ query: Query) {
    var bytes: [UInt8] = []
    let encoded = query.encoded()
    let stopwatch = Stopwatch()
    state.read(encoded.span, into: &bytes)
    print("\(name): \(stopwatch.nanoseconds / 1000) us, \(bytes.count) B")
  }

  // MARK: Locks

  private func acquireAll(_ name: [UInt8], _ mode: Acquire.Mode) {
    for index in 0..<count {
      let session = sessions[index % sessions.count]
      let target = Acquire.Target(name, mode)
      apply([request(session, .acquire(Acquire([target], owner: UInt64(index), wait: .max)))])
    }
  }

  private func measureLocks() {
    let name = Array("many".utf8)
    openSessions(100)
    measure("acquire \(count) shared locks") { acquireAll(name, .shared) }
    measure("deadlock detection with \(count) holders") {
      apply([request(sessions[0], .acquire(Acquire([Acquire.Target(name)], owner: 7, wait: 1000)))])
    }
    measure("force-release a lock with \(count) holders") {
      apply([request(sessions[0], .forceRelease(name))])
    }
    measure("acquire \(count) shared locks") { acquireAll(name, .shared) }
    measure("close a session with \(count / 100) locks") {
      apply([request(sessions[0], .closeSession)])
    }
    measure("expire 100 sessions with \(count / 100) locks each") { time += 3_700_000_000_000 }
    reset()
    openSessions(100)
    var token: UInt64 = 0
    let reply = apply([request(sessions[0], .acquire(Acquire([Acquire.Target(name)], owner: .max)))]
    )
    if case .lock(.granted(let granted))? = reply { token = granted }
    measure("enqueue \(count) waiters") { acquireAll(name, .shared) }
    measure("cancel one of \(count) waiters") {
      let last = SequenceNumber(sequences[sessions[50]] ?? 0)
      apply([request(sessions[50], .cancelAcquire(last))])
    }
    measure("grant the lock to all waiters") {
      apply([request(sessions[0], .release(Release(token: token, name: name)))])
    }
    measure("expire all holders' sessions") { time += 3_700_000_000_000 }
    reset()
    openSessions(count, ttl: 1_800_000)
    for (index, session) in sessions.enumerated() {
      let target = Acquire.Target(Array("lock \(index)".utf8))
      apply([request(session, .acquire(Acquire([target])))])
    }
    measure("expire \(count) sessions with one lock each") { time += 1_900_000_000_000 }
    reset()
  }

  // MARK: Keys

  private static func key(_ index: Int) -> [UInt8] { Array("key \(10_000_000 + index)".utf8) }

  private func put(_ keys: Range<Int>, _ value: [UInt8], lease: UInt64?) {
    for index in keys {
      var options = WriteOptions()
      if let lease { options.lifetime = .lease(lease) }
      let put = Put(key: Self.key(index), value: value, options: options)
      apply([request(sessions[0], .operation(.put(put)))])
    }
  }

  private func measureKeys() {
    openSessions(2)
    let value = [UInt8](repeating: 7, count: 256)
    put(0..<count, value, lease: sessions[1].rawValue)
    measure("close a session with \(count) keys") {
      apply([request(sessions[1], .closeSession)])
    }
    var lease: UInt64 = 0
    if case .leaseGranted(let id, _)? = apply([request(sessions[0], .grantLease(ttl: 600_000))]) {
      lease = id
    }
    put(0..<count, value, lease: lease)
    measure("revoke a lease with \(count) keys") {
      apply([request(sessions[0], .revokeLease(lease))])
    }
    put(0..<count, value, lease: nil)
    measure("delete a range of 512 keys") {
      let range = KeyRange(from: Self.key(0), to: Self.key(512))
      apply([request(sessions[0], .operation(.deleteRange(DeleteRange(range))))])
    }
    measure("apply 20 transactions of 512 puts") {
      for iteration in 0..<20 {
        let puts = (0..<512).map {
          Operation.put(Put(key: Self.key($0 * 100 + iteration), value: value))
        }
        let transaction = TransactionOperation(compares: [], then: puts, otherwise: [])
        apply([request(sessions[0], .operation(.transaction(transaction)))])
      }
    }
    measureRead("read 512 keys", .range(RangeQuery(.all)))
    for first in stride(from: 0, to: count, by: 512) {
      let range = KeyRange(from: Self.key(first), to: Self.key(first + 512))
      apply([request(sessions[0], .operation(.deleteRange(DeleteRange(range))))])
    }
    put(count..<(count + 1), value, lease: nil)
    measureRead("read one key after \(count) tombstones", .range(RangeQuery(.all)))
    measure("range-delete one key after \(count) tombstones") {
      apply([request(sessions[0], .operation(.deleteRange(DeleteRange(.all))))])
    }
    reset()
  }

  private func measureHistory() {
    openSessions(1)
    let start = state.revision.rawValue
    let key = Self.key(1)
    for _ in 0..<(10 * count) {
      apply([request(sessions[0], .operation(.update(Update(key: key, .add(1)))))])
    }
    measureRead(
      "read a key from \(10 * count) revisions ago",
      .get(Get(key: key, revision: Revision(start + 2)))
    )
    measure("compact \(10 * count) revisions") {
      apply([request(sessions[0], .compact(state.revision))])
      for _ in 0..<(10 * count / 250) { apply([]) }
    }
    reset()
  }

  private func measureLargeValues() {
    openSessions(1)
    let value = [UInt8](repeating: 1, count: 1 << 20)
    measure("put 1 MiB values") { put(0..<200, value, lease: nil) }
    measure("append to a 1 MiB value") {
      let update = Update(key: Self.key(1), .append([1]))
      put(1..<2, Array(value.dropLast(9)), lease: nil)
      apply([request(sessions[0], .operation(.update(update)))])
    }
    put(0..<200, [], lease: nil)
    measure("compact 1 MiB values") {
      apply([request(sessions[0], .compact(state.revision))])
      for _ in 0..<300 { apply([]) }
    }
    reset()
  }

  // MARK: Leases

  private func measureLeases() {
    openSessions(1)
    let leases = 10 * count
    for _ in 0..<leases { apply([request(sessions[0], .grantLease(ttl: 60_000))]) }
    let copy = state
    measure("grant a lease after copying a state with \(leases) leases") {
      apply([request(sessions[0], .grantLease(ttl: 600_000))])
    }
    measure("expire \(leases) leases (copy held at index \(copy.appliedIndex))") {
      time += 61_000_000_000
    }
    measureRead("list leases after \(leases) have expired", .leases(after: 0, limit: 500))
    reset()
  }
}

/// Watch scenarios.
extension PauseBenchmark {
  /// Calls `advance` on the watch table until it has no work left.
  ///
  /// Returns the duration of the longest call in nanoseconds, the number of calls, and the number
  /// of events.
  private func drain(
    _ table: inout WatchTable,
    _ output: inout WatchOutput
  ) -> (longest: UInt64, calls: Int, events: Int) {
    var (longest, calls, events): (UInt64, Int, Int) = (0, 0, 0)
    repeat {
      output.removeAll()
      let faults = Stopwatch.pageFaults()
      let stopwatch = Stopwatch()
      table.advance(on: state, into: &output)
      let nanoseconds = stopwatch.nanoseconds
      calls += 1
      events += Self.notificationCount(output)
      if nanoseconds > longest {
        longest = nanoseconds
        slowestStep = "call \(calls), \(Stopwatch.pageFaults() - faults) page faults"
      }
      for event in output.events { table.didSend(event.bytes.count, on: event.connection) }
    } while table.hasWork
    return (longest, calls, events)
  }

  /// Returns the number of watch notifications in `output`.
  private static func notificationCount(_ output: WatchOutput) -> Int {
    output.events.reduce(0) { $0 + $1.watchCount }
  }

  private func report(_ name: String, _ result: (longest: UInt64, calls: Int, events: Int)) {
    print(
      """
      \(name): longest \(result.longest / 1000) us (\(slowestStep)), calls \(result.calls), events \
      \(result.events)
      """
    )
  }

  /// Measures one watch per connection, which prevents watches from sharing events.
  private func measureWatchPerConnection() {
    var table = WatchTable(state: state)
    var output = WatchOutput()
    for index in UInt64(0)..<UInt64(count) {
      let request = WatchRequest(watch: 1, range: KeyRange(prefix: [107]))
      let id = WatcherID(connection: index, watch: 1)
      _ = try? table.start(request, as: id, by: .none, on: state)
    }
    put(0..<1, [UInt8](repeating: 7, count: 256), lease: nil)
    report("notify \(count) connections of one put", drain(&table, &output))
  }

  private func measureWatches() {
    openSessions(1)
    put(0..<1, [1], lease: nil)
    var table = WatchTable(state: state)
    var output = WatchOutput()
    var longest: UInt64 = 0
    for index in 0..<count {
      var request = WatchRequest(watch: UInt64(index), range: KeyRange(prefix: [107]))
      request.wantsProgress = true
      let stopwatch = Stopwatch()
      _ = try? table.start(
        request,
        as: WatcherID(connection: UInt64(index % 2), watch: UInt64(index)),
        by: .none,
        on: state
      )
      longest = max(longest, stopwatch.nanoseconds)
    }
    print("start \(count) watches: longest \(longest / 1000) us")
    put(0..<1, [UInt8](repeating: 7, count: 256), lease: nil)
    report("notify \(count) watches of one put", drain(&table, &output))
    let puts = (0..<512).map { Operation.put(Put(key: Self.key($0), value: [1])) }
    let transaction = TransactionOperation(compares: [], then: puts, otherwise: [])
    apply([request(sessions[0], .operation(.transaction(transaction)))])
    report("notify \(count) watches of a 512-key transaction", drain(&table, &output))
    put(0..<1, [UInt8](repeating: 7, count: 1 << 20), lease: nil)
    let stopwatch = Stopwatch()
    output.removeAll()
    table.notifyProgress(into: &output)
    print("start progress notifications: \(stopwatch.nanoseconds / 1000) us")
    var largeValueResult: (longest: UInt64, calls: Int, events: Int) = (0, 0, 0)
    for _ in 0..<300 {
      output.removeAll()
      let faults = Stopwatch.pageFaults()
      let stopwatch = Stopwatch()
      table.advance(on: state, into: &output)
      let nanoseconds = stopwatch.nanoseconds
      if nanoseconds > largeValueResult.longest {
        slowestStep =
          "call \(largeValueResult.calls + 1), \(Stopwatch.pageFaults() - faults) page faults"
      }
      largeValueResult = (
        max(largeValueResult.longest, nanoseconds), largeValueResult.calls + 1,
        largeValueResult.events + Self.notificationCount(output)
      )
      for event in output.events { table.didSend(event.bytes.count, on: event.connection) }
    }
    report("notify \(count) watches of a 1 MiB value (first 300 calls)", largeValueResult)
    measureWatchCleanup(&table, &output)
  }

  private func measureWatchCleanup(_ table: inout WatchTable, _ output: inout WatchOutput) {
    let closeStopwatch = Stopwatch()
    table.cancelAll(of: 0)
    print("close a connection with \(count / 2) watches: \(closeStopwatch.nanoseconds / 1000) us")
    var drainingTable = WatchTable(state: state)
    swap(&drainingTable, &table)
    var calls = 0
    var longest: UInt64 = 0
    while drainingTable.count > count / 2 {
      output.removeAll()
      let stopwatch = Stopwatch()
      drainingTable.advance(on: state, into: &output)
      longest = max(longest, stopwatch.nanoseconds)
      calls += 1
    }
    print("clean up canceled watches: longest \(longest / 1000) us, calls \(calls)")
  }
}

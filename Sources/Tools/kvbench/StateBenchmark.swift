import RoostBase
import RoostStore
import RoostWire

/// Benchmarks the store with 32-byte keys and 256-byte values.
final class StateBenchmark {
  private let keys: Int
  private var state = ReplicatedState()
  private var output = AppliedOutput()
  private var time: UInt64 = 1_000_000_000
  private var random = SplitMix64(seed: 1)
  private var sequence: UInt64 = 0
  private var session = SessionID.zero

  /// The number of requests per entry, typical of a busy leader.
  private static let batchSize = 64

  private let parts: [String]

  /// Creates a benchmark that runs the named parts, or all of them if `parts` is empty.
  init(keys: Int, parts: [String]) {
    self.keys = keys
    self.parts = parts
  }

  func run() {
    openSession()
    let value = [UInt8](repeating: 7, count: 256)
    let initialResidentBytes = Stopwatch.residentBytes()
    measure("put, new keys in random order", keys) { index in
      .operation(.put(Put(key: Self.key(UInt64(index)), value: value)))
    }
    let bytes = Stopwatch.residentBytes() - initialResidentBytes
    print("memory per key: \(bytes / keys) B (raw \(32 + 256) B)")
    runPart("get") { measureReads() }
    runPart("put") {
      measure("put, existing keys, history kept", 500_000) { _ in
        .operation(.put(Put(key: randomKey(), value: value)))
      }
      measure("add", 300_000) { _ in .operation(.update(Update(key: [99], .add(1)))) }
    }
    runPart("lock") { measureLocks() }
    runPart("lease") { measureLeases(1_000_000) }
  }

  private func runPart(_ name: String, _ body: () -> Void) {
    if parts.isEmpty || parts.contains(name) { body() }
  }

  private func measure(_ name: String, _ count: Int, _ command: (Int) -> Command) {
    report(name, applyAll(count, command), count)
  }

  private func report(_ name: String, _ nanoseconds: UInt64, _ count: Int) {
    print("\(name): \(nanoseconds / UInt64(max(count, 1))) ns")
  }

  // MARK: Requests

  private func apply(_ payload: [UInt8]) {
    output.removeAll()
    time += 10_000
    state.apply(
      payload,
      at: LogIndex(state.appliedIndex.rawValue + 1),
      time: ClusterTime(time),
      into: &output
    )
  }

  private func openSession() {
    var payload: [UInt8] = []
    let identity = RequestIdentity.oneShot(
      OneShotID(high: 1, low: sequence),
      expiry: ClusterTime(time + 1_000_000_000)
    )
    let open = Request(identity, .openSession(OpenSession(ttl: 86_400_000)))
    RequestBatch.append(open.encoded().span, of: .none, to: &payload)
    apply(payload)
    let reply = try? Reply(decodingAll: output.replyBytes)
    if case .sessionOpened(let opened) = reply { session = opened.session }
  }

  private func append(_ command: Command, to payload: inout [UInt8]) {
    sequence += 1
    let acked = sequence > 256 ? sequence - 256 : 1
    let identity = RequestIdentity.session(
      session,
      SequenceNumber(sequence),
      firstIncomplete: SequenceNumber(acked)
    )
    RequestBatch.append(Request(identity, command).encoded().span, of: .none, to: &payload)
  }

  private static func key(_ index: UInt64) -> [UInt8] {
    // Scatter the keys under a common prefix to resemble user IDs.
    let mixed = String(index &* 0x9E37_79B9_7F4A_7C15 & 0x0FFF_FFFF_FFFF_FFFF, radix: 16)
    let padding = String(repeating: "0", count: 16 - min(16, mixed.utf8.count))
    return Array(("tenant/objects/" + padding + mixed).utf8) + [UInt8(ascii: "/")]
  }

  /// Applies `count` commands and returns the CPU time in nanoseconds, excluding encoding.
  private func applyAll(_ count: Int, _ command: (Int) -> Command) -> UInt64 {
    var elapsed: UInt64 = 0
    var encodedCount = 0
    // Entry timestamps are closely spaced, as they are under load.
    while encodedCount < count {
      var batches: [[UInt8]] = []
      while batches.count < 1000, encodedCount < count {
        var payload: [UInt8] = []
        for _ in 0..<min(Self.batchSize, count - encodedCount) {
          append(command(encodedCount), to: &payload)
          encodedCount += 1
        }
        batches.append(payload)
      }
      let stopwatch = Stopwatch()
      for payload in batches { apply(payload) }
      elapsed += stopwatch.nanoseconds
    }
    return elapsed
  }

  private func randomKey() -> [UInt8] { Self.key(random.below(UInt64(keys))) }

  // MARK: Workloads

  private func measureReads() {
    measureRead("get", 500_000) { .get(Get(key: self.randomKey())) }
    measureRead("range of 100", 20_000) {
      var query = RangeQuery(KeyRange(from: self.randomKey(), to: nil))
      query.limit = 100
      return .range(query)
    }
    measureRead("count of a random range", 50_000) {
      var query = RangeQuery(KeyRange(from: self.randomKey(), to: nil))
      query.countOnly = true
      return .range(query)
    }
  }

  private func measureRead(_ name: String, _ count: Int, _ query: () -> Query) {
    // Use a local copy to avoid exclusivity checks on the class property.
    let state = self.state
    var bytes: [UInt8] = []
    var elapsed: UInt64 = 0
    for _ in 0..<(count / 1000) {
      // Mimic newly received queries: they are in the CPU cache, but the stored keys aren't.
      let queries = (0..<1000).map { _ in query().encoded() }
      let stopwatch = Stopwatch()
      for query in queries {
        bytes.removeAll(keepingCapacity: true)
        state.read(query.span, by: .none, into: &bytes)
      }
      elapsed += stopwatch.nanoseconds
    }
    report(name, elapsed, count)
  }

  /// Measures the cost of acquiring and releasing a lock.
  ///
  /// Fencing tokens are sequential, so each release can be encoded before its lock is granted.
  private func measureLocks() {
    let count = 300_000
    var token: UInt64 = 0
    let nanoseconds = applyAll(2 * count) { index in
      let name = Array("locks/\(index / 2 % 1000)".utf8)
      guard index % 2 == 1 else { return .acquire(Acquire([Acquire.Target(name)])) }
      token += 1
      return .release(Release(token: token, name: name))
    }
    report("lock acquire and release", nanoseconds, count)
    print("locks remaining: \(status().locks)")
  }

  private func measureLeases(_ count: Int) {
    measure("lease grant", count) { _ in .grantLease(ttl: 60_000) }
    var ids: [UInt64] = []
    while ids.count < count {
      var bytes: [UInt8] = []
      state.read(Query.leases(after: ids.last ?? 0, limit: 1000).encoded().span, into: &bytes)
      guard case .inspection(.leases(let leases)) = try? Reply(decodingAll: bytes), !leases.isEmpty
      else { break }
      ids += leases.map(\.id)
    }
    measure("lease renewal, one per request", ids.count) { .renewLeases([ids[$0]]) }
    let chunk = 1000
    let nanoseconds = applyAll(ids.count / chunk) { index in
      .renewLeases(Array(ids[(index * chunk)..<((index + 1) * chunk)]))
    }
    report("lease renewal, \(chunk) per request", nanoseconds, ids.count)
    measureExpiry(ids.count)
  }

  /// Expires all leases simultaneously and measures the entries needed to clean them up.
  private func measureExpiry(_ count: Int) {
    time += 120_000_000_000
    var longest: UInt64 = 0
    let stopwatch = Stopwatch()
    var entries = 0
    repeat {
      let entryStopwatch = Stopwatch()
      apply([])
      longest = max(longest, entryStopwatch.nanoseconds)
      entries += 1
    } while state.nextDeadline.map { $0 <= ClusterTime(time) } ?? false
    report("mass lease expiry, per lease", stopwatch.nanoseconds, count)
    print("entries: \(entries), longest: \(longest / 1000) us; leases left: \(status().leases)")
  }

  private func status() -> StateStatus {
    var bytes: [UInt8] = []
    state.read(Query.status.encoded().span, into: &bytes)
    guard case .inspection(.status(let status)) = try? Reply(decodingAll: bytes) else {
      return StateStatus()
    }
    return status
  }
}

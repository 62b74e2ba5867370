import RoostBase
import RoostRecipes
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Simulates clients competing for a lock that spans three clusters.
///
/// The faults are an outage of one cluster, clock drift, lost and delayed messages, and process
/// pauses.
private struct QuorumLockSimulation {
  enum ScheduledEvent {
    case tick(Int)
    case request(Int, cluster: Int, generation: Int, QuorumLock.Request)
    case response(Int, cluster: Int, generation: Int, request: UInt64, TransactionReply?)
    case release(Int, generation: Int)
    case lease(Int, exists: Bool)
  }

  struct Contender {
    var lock: QuorumLock
    /// The clock drift relative to simulation time, in parts per million.
    let drift: Int64
    var generation = 0
    var pausedUntil: UInt64 = 0
    /// The time of the next tick, or `UInt64.max` if none is scheduled.
    var nextTick = UInt64.max

    func localTime(_ time: UInt64) -> Instant {
      Instant(nanoseconds: UInt64(Int64(time) + Int64(time / 1_000_000) * drift))
    }
  }

  static let second: UInt64 = 1_000_000_000
  static let ttl = Duration.seconds(1)
  static let clusterCount = 3

  var random: SplitMix64
  let bug: QuorumBug?
  var now = second
  var states = (0..<clusterCount).map { _ in ReplicatedState() }
  var hasLease = [Bool](repeating: false, count: clusterCount)
  var contenders: [Contender] = []
  /// Pending events in descending time order, so the next event is last.
  var queue: [(time: UInt64, ScheduledEvent)] = []
  var requestCount: UInt64 = 0
  var outage: (index: Int, from: UInt64, to: UInt64)
  var grants = 0
  /// The highest fencing token that any contender has held.
  var highestToken: UInt64 = 0
  var violation: String?

  init(seed: UInt64, bug: QuorumBug? = nil) {
    random = SplitMix64(seed: seed)
    self.bug = bug
    let start = random.below(10 * Self.second)
    outage = (Int(random.below(3)), start, start + random.below(20 * Self.second))
    for _ in 0..<random.draw(from: 2...4) {
      let drift = Int64(random.below(9000)) - 4500
      let lock = QuorumLock(
        [],
        clusterCount: 1,
        ttl: Self.ttl,
        random: random,
        now: Instant(nanoseconds: 0)
      )
      contenders.append(Contender(lock: lock, drift: drift))
      restart(contenders.count - 1, after: random.below(Self.second))
    }
  }

  private mutating func schedule(_ scheduled: ScheduledEvent, after delay: UInt64) {
    let time = now + max(delay, 1)
    var index = queue.count
    while index > 0, queue[index - 1].time <= time { index -= 1 }
    queue.insert((time, scheduled), at: index)
  }

  private mutating func scheduleTick(_ contender: Int, after delay: UInt64) {
    let time = now + max(delay, 1)
    guard time < contenders[contender].nextTick else { return }
    contenders[contender].nextTick = time
    schedule(.tick(contender), after: delay)
  }

  /// Makes a contender try to acquire the lock again after `delay`, half the time as a new process.
  private mutating func restart(_ contender: Int, after delay: UInt64) {
    let promise = random.chance(1, in: 2) ? contenders[contender].lock.promise : nil
    contenders[contender].generation += 1
    contenders[contender].lock = QuorumLock(
      Array("lock".utf8),
      clusterCount: Self.clusterCount,
      ttl: Self.ttl,
      random: random.split(),
      now: contenders[contender].localTime(now + delay)
    )
    contenders[contender].lock.promise = promise
    #if INJECTED_BUGS
    if let bug { contenders[contender].lock.inject(bug) }
    #endif
    contenders[contender].nextTick = .max
    scheduleTick(contender, after: delay)
  }

  mutating func run() {
    while now < 40 * Self.second, violation == nil, let (time, scheduled) = queue.popLast() {
      now = time
      handle(scheduled)
      check()
    }
  }

  private mutating func handle(_ scheduled: ScheduledEvent) {
    switch scheduled {
    case .request(let contender, let cluster, let generation, let request):
      let reply = apply(request.transaction, to: cluster)
      reportLeaseChange(on: cluster)
      // The reply can be lost even though the request was applied.
      let response = random.chance(1, in: 20) ? nil : reply
      schedule(
        .response(
          contender,
          cluster: cluster,
          generation: generation,
          request: request.id,
          response
        ),
        after: randomDelay()
      )
    case .tick(let contender), .response(let contender, _, _, _, _), .release(let contender, _),
      .lease(let contender, _):
      if case .tick = scheduled {
        // Skip ticks that were superseded by an earlier one.
        guard now >= contenders[contender].nextTick else { return }
        contenders[contender].nextTick = .max
        guard now >= contenders[contender].pausedUntil else {
          return scheduleTick(contender, after: contenders[contender].pausedUntil - now)
        }
      }
      guard now >= contenders[contender].pausedUntil else {
        return schedule(scheduled, after: contenders[contender].pausedUntil - now)
      }
      if random.chance(1, in: 300) {
        contenders[contender].pausedUntil = now + random.below(2 * Self.second)
      }
      step(contender, scheduled)
    }
  }

  private mutating func step(_ contender: Int, _ scheduled: ScheduledEvent) {
    var effects = QuorumLock.Effects()
    let localNow = contenders[contender].localTime(now)
    switch scheduled {
    case .response(_, let cluster, contenders[contender].generation, let requestID, let reply):
      contenders[contender].lock.handleReply(
        cluster,
        to: requestID,
        reply,
        now: localNow,
        into: &effects
      )
    case .release(_, contenders[contender].generation):
      contenders[contender].lock.release(now: localNow, into: &effects)
    case .lease(_, let exists):
      contenders[contender].lock.handleLease(exists: exists, now: localNow, into: &effects)
    case .tick: contenders[contender].lock.tick(now: localNow, into: &effects)
    default: return
    }
    let generation = contenders[contender].generation
    for request in effects.requests {
      for cluster in 0..<Self.clusterCount where !shouldDropRequest(cluster) {
        schedule(
          .request(contender, cluster: cluster, generation: generation, request),
          after: randomDelay()
        )
      }
    }
    for event in effects.events {
      switch event {
      case .granted:
        grants += 1
        schedule(.release(contender, generation: generation), after: random.below(3 * Self.second))
      case .blocked, .lost: break
      case .finished: return restart(contender, after: random.below(Self.second))
      }
    }
    let next = contenders[contender].lock.nextDeadline
    if next != .distantFuture {
      scheduleTick(contender, after: next.nanoseconds(since: localNow) + 1000)
    }
  }

  /// Notifies the contenders, unreliably, if a cluster's lease has appeared or disappeared.
  private mutating func reportLeaseChange(on cluster: Int) {
    var bytes: [UInt8] = []
    states[cluster].read(Query.get(Get(key: Array("lock/lease".utf8))).encoded().span, into: &bytes)
    guard case .value(_, let lease)? = try? Reply(decodingAll: bytes),
      hasLease[cluster] != (lease != nil)
    else { return }
    hasLease[cluster].toggle()
    for contender in contenders.indices where !shouldDropRequest(cluster) {
      schedule(.lease(contender, exists: lease != nil), after: randomDelay())
    }
  }

  /// Returns a random message delay in nanoseconds, which occasionally exceeds the lock's TTL.
  private mutating func randomDelay() -> UInt64 {
    let milliseconds = random.chance(1, in: 10) ? random.below(2500) : random.draw(from: 1...30)
    return milliseconds * 1_000_000
  }

  private mutating func shouldDropRequest(_ cluster: Int) -> Bool {
    if cluster == outage.index, (outage.from..<outage.to).contains(now) {
      return true
    }
    return random.chance(1, in: 12)
  }

  private mutating func apply(
    _ transaction: RoostWire.TransactionOperation,
    to cluster: Int
  ) -> TransactionReply? {
    requestCount += 1
    let id = OneShotID(high: 1, low: requestCount)
    let expiry = ClusterTime(now + 30 * Self.second)
    let request = Request(.oneShot(id, expiry: expiry), .operation(.transaction(transaction)))
    var payload: [UInt8] = []
    RequestBatch.append(request.encoded().span, to: &payload)
    var output = AppliedOutput()
    let index = LogIndex(requestCount)
    states[cluster].apply(payload, at: index, time: ClusterTime(now), into: &output)
    let reply = try? Reply(decodingAll: [UInt8](output.replyBytes[output.replyRange(0)]))
    guard case .transaction(let response) = reply else { return nil }
    return response
  }

  private mutating func check() {
    let tokens = contenders.compactMap { $0.lock.validToken(at: $0.localTime(now)) }
    if tokens.count > 1 { violation = "tokens \(tokens) are held concurrently at \(now)" }
    guard let token = tokens.first, token != highestToken else { return }
    if token < highestToken { violation = "token \(token) is held after \(highestToken)" }
    highestToken = token
  }
}

@Suite struct QuorumLockTests {
  // Invariants: R2.
  @Test func maintainsMutualExclusionUnderFaults() {
    var grants = 0
    let seedCount = scaled(3, full: 15)
    for seed in 1...UInt64(seedCount) {
      var simulation = QuorumLockSimulation(seed: seed)
      simulation.run()
      #expect(simulation.violation == nil, "seed \(seed)")
      grants += simulation.grants
    }
    #expect(grants > 10 * seedCount, "the lock must stay available during a cluster outage")
  }

  #if INJECTED_BUGS
  // Invariants: R2.
  @Test(.slow, arguments: QuorumBug.allCases)
  func detectsInjectedBug(bug: QuorumBug) {
    for seed in UInt64(1)...150 {
      var simulation = QuorumLockSimulation(seed: seed, bug: bug)
      simulation.run()
      if simulation.violation != nil { return }
    }
    Issue.record("injected bug \(bug) was not detected")
  }
  #endif
}

import RoostBase
import RoostRecipes
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Three clusters of which one may be lost, and some who want one lock on them: with clocks that differ, messages that get lost or
/// come late, and processes that stand still.
private struct QuorumWorld {
  enum Happening {
    case tick(Int)
    case question(Int, cluster: Int, generation: Int, QuorumLock.Request)
    case answer(Int, cluster: Int, generation: Int, question: UInt64, TransactionReply?)
    case release(Int, generation: Int)
  }

  struct Contender {
    var lock: QuorumLock
    /// Its clock's rate, in millionths more than the world's.
    let drift: Int64
    var generation = 0
    var pausedUntil: UInt64 = 0
    /// When it looks at its clock next: one look is planned at a time.
    var nextTick = UInt64.max

    func local(_ time: UInt64) -> Instant {
      Instant(nanoseconds: UInt64(Int64(time) + Int64(time / 1_000_000) * drift))
    }
  }

  static let second: UInt64 = 1_000_000_000
  static let life = Duration.seconds(1)
  static let clusterCount = 3

  var random: SplitMix64
  let bug: QuorumBug?
  var now = second
  var states = (0..<clusterCount).map { _ in ReplicatedState() }
  var contenders: [Contender] = []
  /// The next one last.
  var queue: [(time: UInt64, Happening)] = []
  var requestCount: UInt64 = 0
  var lostCluster: (number: Int, from: UInt64, to: UInt64)
  var grants = 0
  /// Tokens of those who believed to hold the lock.
  var greatestToken: UInt64 = 0
  var problem: String?

  init(seed: UInt64, bug: QuorumBug? = nil) {
    random = SplitMix64(seed: seed)
    self.bug = bug
    let start = random.below(10 * Self.second)
    lostCluster = (Int(random.below(3)), start, start + random.below(20 * Self.second))
    for _ in 0..<random.draw(from: 2...4) {
      let drift = Int64(random.below(9000)) - 4500
      let lock = QuorumLock(
        [],
        clusterCount: 1,
        ttl: Self.life,
        random: random,
        now: Instant(nanoseconds: 0)
      )
      contenders.append(Contender(lock: lock, drift: drift))
      begin(contenders.count - 1, after: random.below(Self.second))
    }
  }

  private mutating func add(_ happening: Happening, after delay: UInt64) {
    let time = now + max(delay, 1)
    var place = queue.count
    while place > 0, queue[place - 1].time <= time { place -= 1 }
    queue.insert((time, happening), at: place)
  }

  private mutating func tick(_ number: Int, after delay: UInt64) {
    let time = now + max(delay, 1)
    guard time < contenders[number].nextTick else { return }
    contenders[number].nextTick = time
    add(.tick(number), after: delay)
  }

  /// Another process wants the lock.
  private mutating func begin(_ number: Int, after delay: UInt64) {
    contenders[number].generation += 1
    contenders[number].lock = QuorumLock(
      Array("lock".utf8),
      clusterCount: Self.clusterCount,
      ttl: Self.life,
      random: random.split(),
      now: contenders[number].local(now + delay)
    )
    #if INJECTED_BUGS
    if let bug { contenders[number].lock.inject(bug) }
    #endif
    contenders[number].nextTick = .max
    tick(number, after: delay)
  }

  mutating func run() {
    while now < 40 * Self.second, problem == nil, let (time, happening) = queue.popLast() {
      now = time
      happen(happening)
      check()
    }
  }

  private mutating func happen(_ happening: Happening) {
    switch happening {
    case .question(let number, let cluster, let generation, let question):
      let reply = apply(question.transaction, to: cluster)
      // The answer may be lost where the question was not.
      let answer = random.chance(1, in: 20) ? nil : reply
      add(
        .answer(
          number,
          cluster: cluster,
          generation: generation,
          question: question.number,
          answer
        ),
        after: delay()
      )
    case .tick(let number), .answer(let number, _, _, _, _), .release(let number, _):
      if case .tick = happening {
        // An earlier look has taken the place of this one.
        guard now >= contenders[number].nextTick else { return }
        contenders[number].nextTick = .max
        guard now >= contenders[number].pausedUntil else {
          return tick(number, after: contenders[number].pausedUntil - now)
        }
      }
      guard now >= contenders[number].pausedUntil else {
        return add(happening, after: contenders[number].pausedUntil - now)
      }
      if random.chance(1, in: 300) {
        contenders[number].pausedUntil = now + random.below(2 * Self.second)
      }
      step(number, happening)
    }
  }

  private mutating func step(_ number: Int, _ happening: Happening) {
    var effects = QuorumLock.Effects()
    let local = contenders[number].local(now)
    switch happening {
    case .answer(_, let cluster, contenders[number].generation, let question, let reply):
      contenders[number].lock.didAnswer(cluster, to: question, reply, now: local, into: &effects)
    case .release(_, contenders[number].generation):
      contenders[number].lock.release(now: local, into: &effects)
    case .tick: contenders[number].lock.tick(now: local, into: &effects)
    default: return
    }
    let generation = contenders[number].generation
    for question in effects.requests {
      for cluster in 0..<Self.clusterCount where !isLost(cluster) {
        add(
          .question(number, cluster: cluster, generation: generation, question),
          after: delay()
        )
      }
    }
    for event in effects.events {
      switch event {
      case .granted:
        grants += 1
        add(.release(number, generation: generation), after: random.below(3 * Self.second))
      case .lost: break
      case .finished: return begin(number, after: random.below(Self.second))
      }
    }
    let next = contenders[number].lock.nextDeadline
    if next != .distantFuture { tick(number, after: next.nanoseconds(since: local) + 1000) }
  }

  /// Now and then a message takes longer than the lock lives.
  private mutating func delay() -> UInt64 {
    let milliseconds = random.chance(1, in: 10) ? random.below(2500) : random.draw(from: 1...30)
    return milliseconds * 1_000_000
  }

  private mutating func isLost(_ cluster: Int) -> Bool {
    if cluster == lostCluster.number, (lostCluster.from..<lostCluster.to).contains(now) {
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
    guard case .transaction(let answer) = reply else { return nil }
    return answer
  }

  private mutating func check() {
    let tokens = contenders.compactMap { $0.lock.holds(at: $0.local(now)) }
    if tokens.count > 1 { problem = "at \(now) tokens \(tokens) are held at the same time" }
    guard let token = tokens.first, token != greatestToken else { return }
    if token < greatestToken { problem = "token \(token) is held after \(greatestToken)" }
    greatestToken = token
  }
}

@Suite struct QuorumLockTests {
  // Invariants: R2.
  @Test func neverDoTwoHoldALockOnSeveralClusters() {
    var grants = 0
    let seedCount = scaled(3, full: 15)
    for seed in 1...UInt64(seedCount) {
      var world = QuorumWorld(seed: seed)
      world.run()
      #expect(world.problem == nil, "seed \(seed)")
      grants += world.grants
    }
    #expect(grants > 10 * seedCount, "the lock is given although a cluster is lost")
  }

  #if INJECTED_BUGS
  // Invariants: R2.
  @Test(arguments: QuorumBug.allCases)
  func eachMistakeIsFound(bug: QuorumBug) {
    // Seed 191 is known to find the rarest bug.
    let first: UInt64 = bug == .comparesVersions ? 191 : 1
    for seed in first...(first + 5000) {
      var world = QuorumWorld(seed: seed, bug: bug)
      world.run()
      if world.problem != nil { return }
    }
    Issue.record("nothing is found of \(bug)")
  }
  #endif
}

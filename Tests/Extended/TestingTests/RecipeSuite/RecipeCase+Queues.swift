import RoostRecipes
import RoostTesting
import Synchronization
import Testing

/// The values that concurrent tasks have recorded, in order.
final class Recording<Element: Sendable>: Sendable {
  private let storage = Mutex<[Element]>([])

  var elements: [Element] { storage.withLock { $0 } }

  func append(_ element: Element) { storage.withLock { $0.append(element) } }
}

extension RecipeCase {
  static var queuesLimitersAndBarriers: [RecipeCase] {
    [
      queue, priorityQueue, delayQueue, workQueue, boundedWorkQueue, slidingWindow, tokenBucket,
      countDownLatch, waitGroup, barrier, cyclicBarrier, doubleBarrier,
    ]
  }

  // MARK: Queues

  /// Checks that four idle consumers each receive a different element.
  private static func consumers(
    _ name: String,
    add: @escaping @Sendable (Int, ClusterClient) async throws -> Void,
    next: @escaping @Sendable (ClusterClient) async throws -> Int
  ) -> RecipeCase {
    RecipeCase(name) { run in
      let received = Recording<Int>()
      async let producer: Void = {
        try await run.clock.sleep(for: .milliseconds(200))
        if run.scenario.disruption == .contention { try await run.expectIdle() }
        try await run.clock.sleep(for: .seconds(1))
        for element in 0..<4 { try await add(element, run.cluster) }
      }()
      let participants = try await run.participants(4, restartingVictims: true) { participant in
        received.append(try await next(participant.cluster))
      }
      try await producer
      #expect(received.elements.sorted() == [0, 1, 2, 3])
      // One of the calls opens the session.
      run.expectCalls(atMost: 4, per: participants)
    }
  }

  private static let queue = consumers(
    "Queue",
    add: { try await SharedQueue("q", in: $1).add($0) },
    next: { try await SharedQueue("q", in: $0).next() }
  )

  private static let priorityQueue = consumers(
    "PriorityQueue",
    add: { try await PriorityQueue("q", in: $1).add($0, priority: UInt32(9 - $0)) },
    next: { try await PriorityQueue("q", in: $0).next() }
  )

  private static let delayQueue = consumers(
    "DelayQueue",
    add: { try await DelayQueue("q", in: $1).add($0, after: .milliseconds(300)) },
    next: { try await DelayQueue("q", in: $0).next() }
  )

  /// Checks that a job has one worker at a time, and that its writes commit exactly once.
  private static let workQueue = RecipeCase("WorkQueue", retainsKey: { $0.hasPrefix("done/") }) {
    run in
    let gauges = (0..<4).map { _ in OccupancyGauge() }
    for job in gauges.indices { try await WorkQueue("w", in: run.cluster).add(job) }
    let participants = try await run.participants(4, restartingVictims: true) { participant in
      try await WorkQueue<Int>("w", in: participant.cluster).next { delivery in
        try await gauges[delivery.job].occupy { try await participant.work() }
        try await delivery.complete { $0.add(1, to: "done" / delivery.job) }
      }
    }
    #expect(gauges.allSatisfy { $0.peak == 1 })
    let counts = try await run.cluster.entries(.prefix("done/"), as: Int.self).all().map(\.value)
    #expect(counts == [1, 1, 1, 1])
    run.expectCalls(atMost: 4, per: participants)
  }

  /// Checks that waiting producers add each job once and never exceed the capacity.
  private static let boundedWorkQueue = RecipeCase("WorkQueue with a capacity") { run in
    let queue = WorkQueue<Int>("w", capacity: 1, in: run.cluster)
    try await queue.add(9)
    async let jobs: [Int] = {
      var jobs: [Int] = []
      for _ in 0..<5 {
        try await run.clock.sleep(for: .seconds(1))
        #expect(try await queue.count() <= 1)
        jobs.append(try await queue.next { $0.job })
      }
      return jobs
    }()
    let participants = try await run.participants(4, restartingVictims: true) { participant in
      try await WorkQueue("w", capacity: 1, in: participant.cluster).add(participant.index)
    }
    #expect(try await jobs.sorted() == [0, 1, 2, 3, 9])
    run.expectCalls(atMost: 5, per: participants)
  }

  // MARK: Rate limiters

  /// Checks that a limiter that admits one caller per second spaces out four waiters.
  private static func limiter(
    _ name: String,
    wait: @escaping @Sendable (ClusterClient) async throws -> Void
  ) -> RecipeCase {
    RecipeCase(name) { run in
      let start = run.clock.now
      try await wait(run.cluster)
      let admissions = Recording<Duration>()
      let participants = try await run.participants(4, restartingVictims: true) { participant in
        try await wait(participant.cluster)
        admissions.append(start.duration(to: run.clock.now))
      }
      #expect(admissions.elements.count == 4)
      for (index, time) in admissions.elements.enumerated() {
        #expect(time >= .milliseconds(990) * (index + 1))
      }
      run.expectCalls(atMost: 5, per: participants)
      try await run.clock.sleep(for: .seconds(1))
    }
  }

  private static let slidingWindow = limiter("SlidingWindow") {
    try await SlidingWindow("l", limit: 1, per: .seconds(1), in: $0).wait()
  }

  private static let tokenBucket = limiter("TokenBucket") {
    try await TokenBucket("l", capacity: 1, interval: .seconds(1), in: $0).wait()
  }

  // MARK: Latches and barriers

  /// Checks that waiters continue after a signal, even if it is withdrawn immediately.
  private static func gate(
    _ name: String,
    close: @escaping @Sendable (ClusterClient) async throws -> Void,
    open: @escaping @Sendable (ClusterClient) async throws -> Void,
    wait: @escaping @Sendable (ClusterClient) async throws -> Void
  ) -> RecipeCase {
    RecipeCase(name) { run in
      try await close(run.cluster)
      let start = run.clock.now
      async let signal: Void = {
        try await run.clock.sleep(for: .seconds(2))
        try await open(run.cluster)
        try await close(run.cluster)
      }()
      let participants = try await run.participants(4) { participant in
        try await wait(participant.cluster)
        #expect(start.duration(to: run.clock.now) >= .seconds(2))
      }
      try await signal
      if !run.scenario.isInsideElection, run.scenario.disruption == .sessionExpiry {
        #expect(participants.allSatisfy { $0.error == nil })
      }
      run.expectCalls(atMost: 1, per: participants)
    }
  }

  private static let countDownLatch = gate(
    "CountDownLatch",
    close: { try await CountDownLatch("g", count: 1, in: $0).reset() },
    open: { try await CountDownLatch("g", count: 1, in: $0).countDown() },
    wait: { try await CountDownLatch("g", count: 1, in: $0).wait() }
  )

  private static var barrier: RecipeCase {
    let base = gate(
      "Barrier",
      close: { try await Barrier("g", in: $0).close() },
      open: { try await Barrier("g", in: $0).open() },
      wait: { try await Barrier("g", in: $0).pass() }
    )
    return RecipeCase(base.testDescription) { run in
      try await base.check(run)
      try await Barrier("g", in: run.cluster).open()
    }
  }

  private static let waitGroup = RecipeCase("WaitGroup") { run in
    let started = Recording<Int>()
    let ended = Recording<Int>()
    async let waiter: Void = {
      try await run.clock.sleep(for: .milliseconds(250))
      try await WaitGroup("g", in: run.cluster).wait()
      // A restore ends the sessions at once, and their clients find out when they reconnect.
      if run.scenario.disruption == .restore { try await run.clock.sleep(for: .seconds(2)) }
      #expect(started.elements.count == 4 && ended.elements.count == 4)
    }()
    let participants = try await run.participants(4) { participant in
      try await WaitGroup("g", in: participant.cluster).run {
        started.append(participant.index)
        defer { ended.append(participant.index) }
        try await participant.work()
      }
    }
    try await waiter
    run.expectCalls(atMost: 3, per: participants)
  }

  /// Checks that two rounds each wait for a last party, which arrives after the disruption.
  private static let cyclicBarrier = RecipeCase("CyclicBarrier") { run in
    let arrivals = Recording<Int>()
    let participants = try await run.participants(4, restartingVictims: true) { participant in
      if participant.index == 3 { try await run.clock.sleep(for: .seconds(6)) }
      for round in 0..<2 {
        arrivals.append(4 * round + participant.index)
        try await CyclicBarrier("b", parties: 4, in: participant.cluster).arrive()
        #expect(Set(arrivals.elements).isSuperset(of: 4 * round..<4 * round + 4))
      }
    }
    run.expectCalls(atMost: 2 * 4, per: participants)
  }

  private static let doubleBarrier = RecipeCase("DoubleBarrier") { run in
    let arrived = Recording<Int>()
    let ended = Recording<Int>()
    let participants = try await run.participants(4) { participant in
      arrived.append(participant.index)
      try await DoubleBarrier("b", parties: 4, in: participant.cluster).run {
        #expect(arrived.elements.count == 4)
        defer { ended.append(participant.index) }
        try await participant.work()
      }
      #expect(ended.elements.count == 4)
    }
    run.expectCalls(atMost: 6, per: participants)
  }
}

import RoostRecipes

/// Exercises the recipes and checks their results.
///
/// `Tests/Lint/examples.sh` runs this program while repeatedly killing the leader.
@main struct Tour {
  struct Job: Codable, Storable, Equatable {
    var mail: String
  }

  static func main() async throws {
    var configuration = ClientConfiguration.fromEnvironment()
    configuration.timeout = .seconds(30)
    try await ClusterClient.with(configuration) { cluster in
      let start = ContinuousClock.now
      var round = 0
      repeat {
        round += 1
        let namespace = cluster.namespace("tour").namespace("\(UInt64.random(in: 0 ... .max))")
        try await ValueChecks(namespace: namespace).run()
        try await LockChecks(namespace: namespace).run()
        try await QueueChecks(namespace: namespace).run()
        try await BarrierChecks(namespace: namespace).run()
        try await LimiterChecks(namespace: namespace).run()
      } while ContinuousClock.now - start < .seconds(20)
      print("all recipe checks passed in \(round) rounds")
    }
  }

  static func check(_ condition: Bool, _ message: String, line: Int = #line) {
    precondition(condition, "check failed: \(message) (line \(line))")
  }
}

struct ValueChecks {
  let namespace: Namespace

  func run() async throws {
    try await SharedCounter("n", in: namespace).add(2)
    let sum = try await SharedCounter("n", in: namespace).add(3)
    Tour.check(sum == 5, "each increment should be applied once")
    let jobs = SharedMap<Tour.Job>("map", in: namespace)
    try await jobs.update("a") { $0 = Tour.Job(mail: "a") }
    let storedJob = try await jobs.get("a")
    Tour.check(storedJob == Tour.Job(mail: "a"), "map should return the stored value")
    let owner = try await Claim("name", in: namespace).make(for: "me")
    Tour.check(owner == "me", "first claimant should own the name")
    let initial = try await Once("once", in: namespace).value { _ in 7 }
    let cached = try await Once("once", in: namespace).value { _ in 8 }
    Tour.check(initial == 7 && cached == 7, "value should be computed once")
    let flight = try await SingleFlight("flight", in: namespace).value { 9 }
    Tour.check(flight == 9, "a single caller should get its own value")
    try await namespace.put("n", sum)
    let newest = try await Retrier().run {
      let level = ReadConsistency.preferLinearizable(timeout: .seconds(20), orWithin: .seconds(60))
      return try await namespace.get("n", as: Int.self, consistency: level)
    }
    Tour.check(newest?.value == 5, "read should return the latest value")
  }
}

/// Checks the lock recipes, whose closures inherit this actor's isolation.
actor LockChecks {
  let namespace: Namespace
  var runCount = 0

  init(namespace: Namespace) { self.namespace = namespace }

  func run() async throws {
    try await ReadWriteLock("rw", in: namespace).read { _ in self.runCount += 1 }
    try await ReadWriteLock("rw", in: namespace).write { _ in self.runCount += 1 }
    try await DistributedSemaphore("s", permits: 3, in: namespace).withPermits(2) { _ in
      self.runCount += 1
    }
    try await FairMutex("m", in: namespace).withLock { _ in self.runCount += 1 }
    let load = try await FairMutex("m", in: namespace).load()
    Tour.check(load.waiters == 0, "mutex should have no waiters")
    let election = Election<String>("e", in: namespace)
    try await election.lead(as: "me") { _ in
      self.runCount += 1
      let leader = try await election.leader()
      Tour.check(leader == "me", "election should report the leader")
    }
    Tour.check(runCount >= 5, "every closure should have run")
    // The second increment fails because the value is no longer numeric.
    for _ in 0..<2 {
      do {
        _ = try await namespace.add(1, to: "text")
        try await namespace.put("text", "no number")
      } catch let error as RoostError where error.code == .notANumber { continue }
    }
  }
}

struct QueueChecks {
  let namespace: Namespace

  func run() async throws {
    let queue = SharedQueue<Int>("queue", in: namespace)
    for number in 1...3 { try await queue.add(number) }
    let first = try await queue.next()
    let second = try await queue.next()
    Tour.check([first, second] == [1, 2], "queue should be FIFO")
    let urgent = PriorityQueue<String>("urgent", in: namespace)
    try await urgent.add("later", priority: 2)
    try await urgent.add("now", priority: 1)
    let next = try await urgent.next()
    Tour.check(next == "now", "lowest priority number should be dequeued first")
    let delayed = DelayQueue<Int>("delayed", in: namespace)
    let start = ContinuousClock.now
    try await delayed.add(1, after: .milliseconds(200))
    _ = try await delayed.next()
    Tour.check(ContinuousClock.now - start >= .milliseconds(200), "delivery should be delayed")
    let work = WorkQueue<Tour.Job>("work", in: namespace)
    try await work.add(Tour.Job(mail: "b"))
    let worker = Task {
      try await work.run(workers: 2) { delivery in
        Tour.check(delivery.job.mail == "b", "worker should receive the enqueued job")
      }
    }
    try await work.waitUntilEmpty()
    worker.cancel()
    _ = await worker.result
  }
}

struct BarrierChecks {
  let namespace: Namespace

  func run() async throws {
    let members = try await MembershipGroup<Int>("group", in: namespace).members()
    let gate = Barrier("gate", in: namespace)
    try await gate.close(expiration: .client)
    try await withThrowingTaskGroup(of: Void.self) { group in
      for number in 0..<3 {
        group.addTask {
          try await MembershipGroup("group", in: namespace).join("m\(number)", as: number) {
            try await CyclicBarrier("cyclic", parties: 3, in: namespace).arrive()
            try await members.wait { $0.count == 3 }
            try await WaitGroup("all", in: namespace).run {
              try await DoubleBarrier("double", parties: 3, in: namespace).run {}
            }
            try await CountDownLatch("latch", count: 3, in: namespace).countDown()
            try await gate.pass()
          }
        }
      }
      try await CountDownLatch("latch", count: 3, in: namespace).wait()
      try await gate.open()
      try await group.waitForAll()
    }
    try await WaitGroup("all", in: namespace).wait()
    try await members.wait { $0.count == 0 }
  }
}

struct LimiterChecks {
  struct ServiceError: Error {}
  let namespace: Namespace

  func run() async throws {
    let window = SlidingWindow("window", limit: 2, per: .seconds(60), in: namespace)
    let admitted = [try await window.take(), try await window.take(), try await window.take()]
    Tour.check(admitted == [true, true, false], "window should enforce its limit")
    let bucket = TokenBucket("bucket", capacity: 2, interval: .milliseconds(200), in: namespace)
    for _ in 0..<3 { try await bucket.wait() }
    let breaker = try await CircuitBreaker("breaker", limit: 1, in: namespace)
    do { try await breaker.run { throw ServiceError() } } catch is ServiceError {}
    while !breaker.isOpen { try await Task.sleep(for: .milliseconds(5)) }
    do {
      try await breaker.run { Tour.check(false, "open breaker should reject calls") }
    } catch is CircuitBreaker.Open {}
  }
}

import RoostRecipes

/// Uses every recipe once, and checks what it promises; it must get through while the cluster's leaders are killed.
@main struct Tour {
  struct Job: Codable, Storable, Equatable {
    var mail: String
  }

  static func main() async throws {
    var configuration = ClientConfiguration.fromEnvironment()
    configuration.timeout = .seconds(30)
    try await Cluster.with(configuration) { cluster in
      let start = ContinuousClock.now
      var round = 0
      repeat {
        round += 1
        let space = cluster.namespace("tour").namespace("\(UInt64.random(in: 0 ... .max))")
        try await Keys(space: space).walk()
        try await Locks(space: space).walk()
        try await Queues(space: space).walk()
        try await Meetings(space: space).walk()
        try await Limits(space: space).walk()
      } while ContinuousClock.now - start < .seconds(20)
      print("every recipe kept its promise, \(round) times")
    }
  }

  static func check(_ isSo: Bool, _ promise: String, line: Int = #line) {
    precondition(isSo, "broken: \(promise) (line \(line))")
  }
}

struct Keys {
  let space: Namespace

  func walk() async throws {
    try await SharedCounter("n", in: space).add(2)
    let sum = try await SharedCounter("n", in: space).add(3)
    Tour.check(sum == 5, "a change counts once")
    let stock = SharedMap<Tour.Job>("map", in: space)
    try await stock.update("a") { $0 = Tour.Job(mail: "a") }
    let found = try await stock.get("a")
    Tour.check(found == Tour.Job(mail: "a"), "a map keeps its values")
    let owner = try await Claim("name", in: space).make(for: "me")
    Tour.check(owner == "me", "the first claimant owns the name")
    let made = try await Once("once", in: space).value { _ in 7 }
    let again = try await Once("once", in: space).value { _ in 8 }
    Tour.check(made == 7 && again == 7, "a value is made once")
    let flight = try await SingleFlight("flight", in: space).value { 9 }
    Tour.check(flight == 9, "who flies alone gets its own value")
    let newest = try await RetryPolicy().run {
      try await space.getNewest(
        "n",
        as: Int.self,
        timeout: .seconds(20),
        orWithin: .seconds(60)
      )
    }
    Tour.check(newest.entry?.value == 5, "the newest value is read")
  }
}

/// An actor, since a body runs on its caller's.
actor Locks {
  let space: Namespace
  var bodies = 0

  init(space: Namespace) { self.space = space }

  func walk() async throws {
    try await ReadWriteLock("rw", in: space).read { _ in self.bodies += 1 }
    try await ReadWriteLock("rw", in: space).write { _ in self.bodies += 1 }
    try await Semaphore("s", permits: 3, in: space).withPermits(2) { _ in self.bodies += 1 }
    try await FairMutex("m", in: space).withLock { _ in self.bodies += 1 }
    let load = try await FairMutex("m", in: space).load()
    Tour.check(load.waiters == 0, "nobody waits")
    let election = Election<String>("e", in: space)
    try await election.lead(as: "me") { _ in
      self.bodies += 1
      let leader = try await election.leader()
      Tour.check(leader == "me", "everybody is told who leads")
    }
    Tour.check(bodies >= 5, "each body ran")
    // A loop that goes on after an expected error.
    for _ in 0..<2 {
      do {
        _ = try await space.add(1, to: "text")
        try await space.put("text", "no number")
      } catch let error as ClientError where error.code == .notANumber { continue }
    }
  }
}

struct Queues {
  let space: Namespace

  func walk() async throws {
    let queue = Queue<Int>("queue", in: space)
    for number in 1...3 { try await queue.add(number) }
    let first = try await queue.next()
    let second = try await queue.next()
    Tour.check([first, second] == [1, 2], "first in, first out")
    let urgent = PriorityQueue<String>("urgent", in: space)
    try await urgent.add("later", priority: 2)
    try await urgent.add("now", priority: 1)
    let next = try await urgent.next()
    Tour.check(next == "now", "the most urgent comes first")
    let delayed = DelayQueue<Int>("delayed", in: space)
    let start = ContinuousClock.now
    try await delayed.add(1, after: .milliseconds(200))
    _ = try await delayed.next()
    Tour.check(ContinuousClock.now - start >= .milliseconds(200), "nothing comes too early")
    let work = WorkQueue<Tour.Job>("work", in: space)
    try await work.add(Tour.Job(mail: "b"))
    let worker = Task {
      try await work.run(workers: 2) { delivery in Tour.check(delivery.job.mail == "b", "the job") }
    }
    try await work.waitUntilEmpty()
    worker.cancel()
    _ = await worker.result
  }
}

struct Meetings {
  let space: Namespace

  func walk() async throws {
    let members = try await Group<Int>("group", in: space).members()
    let gate = Barrier("gate", in: space)
    try await gate.close(expiration: .client)
    try await withThrowingTaskGroup(of: Void.self) { group in
      for number in 0..<3 {
        group.addTask {
          try await Group("group", in: space).join("m\(number)", as: number) {
            try await CyclicBarrier("cyclic", parties: 3, in: space).arrive()
            try await members.wait { $0.count == 3 }
            try await WaitGroup("all", in: space).run {
              try await DoubleBarrier("double", parties: 3, in: space).run {}
            }
            try await CountDownLatch("latch", count: 3, in: space).countDown()
            try await gate.pass()
          }
        }
      }
      try await CountDownLatch("latch", count: 3, in: space).wait()
      try await gate.open()
      try await group.waitForAll()
    }
    try await WaitGroup("all", in: space).wait()
    try await members.wait { $0.count == 0 }
  }
}

struct Limits {
  struct Broken: Error {}
  let space: Namespace

  func walk() async throws {
    let window = SlidingWindow("window", limit: 2, per: .seconds(60), in: space)
    let passes = [try await window.take(), try await window.take(), try await window.take()]
    Tour.check(passes == [true, true, false], "a window has a limit")
    let bucket = TokenBucket("bucket", capacity: 2, interval: .milliseconds(200), in: space)
    for _ in 0..<3 { try await bucket.wait() }
    let breaker = try await CircuitBreaker("breaker", limit: 1, in: space)
    do { try await breaker.run { throw Broken() } } catch is Broken {}
    while !breaker.isOpen { try await Task.sleep(for: .milliseconds(5)) }
    do {
      try await breaker.run { Tour.check(false, "a broken service is spared") }
    } catch is CircuitBreaker.Open {}
  }
}

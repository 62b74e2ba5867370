import RoostRecipes

/// A use of the public API that ``CancellationTests`` interrupts at each step.
struct InterruptibleCall: Sendable {
  typealias Body = @Sendable (Namespace) async throws -> Void

  private struct Refusal: Error {}

  /// The public methods that the call uses, separated by spaces.
  let names: String
  let run: Body
  /// The setup, which isn't interrupted.
  let prepare: Body

  private init(_ names: String, _ run: @escaping Body, after prepare: @escaping Body = { _ in }) {
    self.names = names
    self.run = run
    self.prepare = prepare
  }

  static let all = locks + keys + queues + groups + values

  /// The methods that manage a cluster, a node, or the client itself, or need a state machine.
  static let exemptPrefixes = [
    "Admin.", "AppliedCommands.", "BackupStream.", "ClientClock.", "ClusterClient.", "ClusterNode.",
    "Replicated.", "TestCluster.",
  ]

  /// Writes a key that must not outlive its grant.
  private static func use(_ grant: Grant, in space: Namespace) async throws {
    try await space.put("owned", 1, expiration: .grant(grant))
  }

  /// Runs two copies of a closure, so that one may have to wait for the other.
  private static func twice(_ body: @escaping @Sendable () async throws -> Void) async throws {
    async let first: Void = body()
    try await body()
    try await first
  }

  private static let locks: [Self] = [
    Self("Keyspace.acquire Keyspace.release") { space in
      try await space.release(try await space.acquire("a", "b", lockDelay: .seconds(60)))
    },
    Self("Keyspace.loss") { space in
      let grant = try await space.acquire("a")
      _ = await space.loss(of: grant)
      try await space.release(grant)
    },
    Self("Keyspace.withLock") { space in
      try await twice { try await space.withLock("a") { try await use($0, in: space) } }
    },
    Self("Keyspace.withLockIfFree") { space in
      _ = try await space.withLockIfFree("a") { _ in try await space.withLock("b") { _ in } }
    },
    Self("ReadWriteLock.read ReadWriteLock.write") { space in
      try await ReadWriteLock("a", in: space).read { _ in }
      try await ReadWriteLock("a", in: space).write { _ in }
    },
    Self("FairMutex.withLock FairMutex.load") { space in
      let mutex = FairMutex("a", in: space)
      _ = try await mutex.withLock { _ in try await mutex.load() }
    },
    Self("DistributedSemaphore.withPermits DistributedSemaphore.withPermitsIfFree") { space in
      let semaphore = DistributedSemaphore("a", permits: 3, in: space)
      try await twice { try await semaphore.withPermits(2) { _ in } }
      _ = try await semaphore.withPermitsIfFree { _ in }
    },
    Self("MajorityLock.withLock") { space in
      try await MajorityLock(space.prefix, on: [space.cluster], ttl: .seconds(2)).withLock { _ in }
    },
  ]

  private static let keys: [Self] = [
    Self("Keyspace.put Keyspace.create Keyspace.replace Keyspace.get") { space in
      try await space.withLock("a") { grant in
        _ = try await space.create("k", 1, expiration: .grant(grant))
        guard let entry = try await space.get("k", as: Int.self) else { return }
        _ = try await space.replace(entry)
      }
    },
    Self("Keyspace.add Keyspace.append Keyspace.lower Keyspace.raise Keyspace.renew") { space in
      _ = try await space.add(1, to: "k")
      _ = try await space.lower("k", to: 0)
      _ = try await space.raise("k", to: 2)
      _ = try await space.append("0", to: "k")
      _ = try await space.renew("k", expiration: .time(.seconds(1)))
    },
    Self("Keyspace.count Keyspace.remove Keyspace.removeAll") { space in
      _ = try await space.count()
      _ = try await space.remove("k")
      _ = try await space.removeAll(.all)
    },
    Self("Entries.all Entries.AsyncIterator.next") { _ = try await $0.entries(as: Int.self).all() },
    Self("Keyspace.perform") { space in
      try await space.withLock("a") { grant in
        var request = TransactionRequest()
        request.put("k", 1, expiration: .grant(grant))
        _ = try await space.perform(request)
      }
    },
    Self("Keyspace.atomically Transaction.get Transaction.count Transaction.entries") { space in
      try await space.withLock("a") { grant in
        try await space.atomically { transaction in
          _ = try await transaction.get("k", as: Int.self)
          _ = try await transaction.entries(.all, as: Int.self)
          transaction.put("k", try await transaction.count(.all), expiration: .grant(grant))
        }
      }
    },
    Self("Leases.grant Leases.keepAlive") { space in
      let lease = try await space.cluster.leases.grant(for: .seconds(2))
      try await space.put("k", 1, expiration: .lease(lease.id))
      try await space.cluster.leases.keepAlive(lease)
    },
    Self("Leases.get Leases.renew Leases.revoke") { space in
      let leases = space.cluster.leases
      let id = try await leases.grant(for: .seconds(2)).id
      _ = try await leases.get(id)
      try await leases.renew([id])
      try await leases.revoke(id)
    },
    Self("Keyspace.watch Watch.AsyncIterator.next") { space in
      for try await _ in try await space.watch(as: Int.self) {}
    },
    Self("CurrentValues.AsyncIterator.next") { space in
      for try await _ in space.values(of: "k", as: Int.self) {}
    },
    Self("Keyspace.mirror KeyMirror.wait") { space in
      try await space.mirror(as: Int.self).wait { $0.count > 0 }
    },
  ]

  private static let queues: [Self] = [
    Self("SharedQueue.add SharedQueue.next SharedQueue.nextIfAny SharedQueue.count") { space in
      let queue = SharedQueue<Int>("a", in: space)
      async let element = queue.next()
      try await twice { try await queue.add(1) }
      _ = try await (element, queue.nextIfAny(), queue.count())
    },
    Self("PriorityQueue.add PriorityQueue.next PriorityQueue.nextIfAny PriorityQueue.count") {
      let queue = PriorityQueue<Int>("a", in: $0)
      try await queue.add(1, priority: 1)
      _ = try await (queue.next(), queue.nextIfAny(), queue.count())
    },
    Self("DelayQueue.add DelayQueue.next DelayQueue.nextIfAny DelayQueue.count") { space in
      let queue = DelayQueue<Int>("a", in: space)
      try await queue.add(1, after: .milliseconds(5))
      _ = try await (queue.next(), queue.nextIfAny(), queue.count())
    },
    Self("WorkQueue.next WorkQueue.Delivery.complete") { space in
      try await WorkQueue<Int>("a", in: space).next { delivery in
        try await use(delivery.grant, in: space)
        try await delivery.complete { $0.put("done", 1) }
      }
    } after: {
      try await WorkQueue("a", in: $0).add(1)
    },
    Self("WorkQueue.run") { space in
      try await WorkQueue<Int>("a", maxAttempts: 1, in: space).run(workers: 2) { delivery in
        try await use(delivery.grant, in: space)
        if delivery.job == 2 { throw Refusal() }
      }
    } after: { space in
      for job in ["1", "2", "unreadable"] { try await WorkQueue("a", in: space).add(job) }
    },
    Self("WorkQueue.add WorkQueue.addIfNotFull WorkQueue.count WorkQueue.waitUntilEmpty") { space in
      let queue = WorkQueue<Int>("a", capacity: 1, in: space)
      _ = try await (queue.addIfNotFull(1), queue.count())
      async let addition: Void = queue.add(2)
      try await queue.waitUntilEmpty()
      try await addition
    },
    Self("DeadLetters.all DeadLetters.count DeadLetters.retry DeadLetters.remove") { space in
      let queue = SharedQueue<Int>("a", in: space)
      _ = try await (queue.nextIfAny(), queue.deadLetters.count())
      for letter in try await queue.deadLetters.all() {
        _ = try await (queue.deadLetters.retry(letter), queue.deadLetters.remove(letter))
      }
    } after: {
      try await SharedQueue("a", in: $0).add("unreadable")
    },
  ]

  private static let groups: [Self] = [
    Self("Barrier.open Barrier.close Barrier.pass") { space in
      let barrier = Barrier("a", in: space)
      try await barrier.open()
      try await barrier.close()
      try await barrier.pass()
    },
    Self("CountDownLatch.reset CountDownLatch.countDown CountDownLatch.wait") { space in
      let latch = CountDownLatch("a", count: 2, in: space)
      try await latch.reset()
      try await latch.countDown()
      try await latch.wait()
    },
    Self("CyclicBarrier.arrive") { space in
      try await twice { try await CyclicBarrier("a", parties: 2, in: space).arrive() }
    },
    Self("DoubleBarrier.run") { space in
      try await twice { try await DoubleBarrier("a", parties: 2, in: space).run {} }
    },
    Self("WaitGroup.run WaitGroup.wait") { space in
      try await WaitGroup("a", in: space).run { try await WaitGroup("a", in: space).wait() }
    },
    Self("ErrorGroup.run ErrorGroup.wait ErrorGroup.reset") { space in
      let group = ErrorGroup("a", in: space)
      _ = try await group.run { try await space.count() }
      try await group.wait()
      try await group.reset()
    },
    Self("Election.lead Election.leader") { space in
      let election = Election<Int>("a", in: space)
      try await twice { _ = try await election.lead(as: 1) { _ in try await election.leader() } }
    },
    Self("MembershipGroup.join MembershipGroup.members") { space in
      let group = MembershipGroup<Int>("a", in: space)
      try await group.join("m", as: 1) { _ = try await group.members() }
    },
  ]

  private static let values: [Self] = [
    Self("Once.value Once.reset") { space in
      try await twice { _ = try await Once<Int>("a", in: space).value { _ in 1 } }
      try await Once<Int>("a", in: space).reset()
    },
    Self("SingleFlight.value") { space in
      try await twice { _ = try await SingleFlight<Int>("a", in: space).value { 1 } }
    },
    Self("Claim.make Claim.owner Claim.withdraw Retrier.run") { space in
      let claim = Claim("a", in: space)
      _ = try await Retrier().run { try await claim.make(for: "me") }
      _ = try await (claim.owner(), claim.withdraw())
    },
    Self("SharedCounter.add SharedCounter.change SharedCounter.value") { space in
      let counter = SharedCounter("a", in: space)
      _ = try await (counter.add(), counter.change(from: 1, to: 2), counter.value())
    },
    Self("SharedMap.set SharedMap.update SharedMap.remove") { space in
      let map = SharedMap<Int>("a", in: space)
      _ = try await (map.set("k", to: 1), map.update("k") { $0 = 2 }, map.remove("k"))
    },
    Self("SharedMap.mirror SharedMap.get SharedMap.count") { space in
      let map = SharedMap<Int>("a", in: space)
      _ = try await (map.mirror(), map.get("k"), map.count())
    },
    Self("MajorityRegister.update MajorityRegister.get") { space in
      let register = MajorityRegister<Int>(space.prefix, on: [space.cluster])
      _ = try await (register.update { _ in 1 }, register.get())
    },
    Self("SlidingWindow.take SlidingWindow.wait") { space in
      let window = SlidingWindow("a", limit: 1, per: .seconds(1), in: space)
      _ = try await (window.take(), window.wait())
    },
    Self("TokenBucket.take TokenBucket.wait") { space in
      let bucket = TokenBucket("a", capacity: 1, interval: .milliseconds(10), in: space)
      _ = try await (bucket.take(), bucket.wait())
    },
    Self("CircuitBreaker.init CircuitBreaker.run CircuitBreaker.forceOpen CircuitBreaker.reset") {
      let breaker = try await makeBreaker(in: $0)
      try await breaker.run {}
      try await breaker.forceOpen()
      try await breaker.reset()
    } after: { space in
      // The next call is a trial, which needs a permit.
      _ = try? await makeBreaker(in: space).run { throw Refusal() }
      try await space.clock.sleep(for: .milliseconds(200))
    },
  ]

  private static func makeBreaker(in space: Namespace) async throws -> CircuitBreaker {
    let period = Duration.milliseconds(100)
    return try await CircuitBreaker("a", limit: 1, within: period, cooldown: period, in: space)
  }
}

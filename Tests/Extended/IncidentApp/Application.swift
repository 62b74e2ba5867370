import RoostRecipes

/// A service that puts a deadline on each request, and prints the outcomes.
struct Application: Sendable {
  private struct DeadlineExceeded: Error {}

  private static let requestTimeout = Duration.seconds(4)
  /// Shorter than the stall during which the harness starts a burst.
  private static let burstTimeout = Duration.seconds(2)
  /// Short, so that an incident almost always finds a lock or a job in use.
  private static let requestInterval = Duration.milliseconds(50)
  private static let workDuration = Duration.milliseconds(1000)
  /// Short enough that the connection is never idle.
  private static let writeInterval = Duration.milliseconds(300)

  let cluster: ClusterClient
  let role: String
  /// Separates the keys of applications that have the same role.
  let name: String

  private var space: some Keyspace { cluster.namespace(Key("app/\(name)")) }

  func run() async throws {
    switch role {
    case "lock": try await contendForLock()
    case "election": try await lead()
    case "queue": try await processJobs()
    case "mirror": try await followClock()
    case "writer": try await writeAndFollowClock()
    default: fatalError("unknown role '\(role)'")
    }
  }

  /// Requests many locks at once, and then reports errors until each of them has been free.
  func lockConcurrently(count: Int) async {
    let names = (0..<count).map { Key("burst/\($0)") }
    let failureCount = await withTaskGroup(of: Bool.self) { group in
      for name in names {
        group.addTask {
          await request(timeout: Self.burstTimeout) { try await space.withLock(name) { _ in } }
        }
      }
      return await group.reduce(0) { $0 + ($1 ? 0 : 1) }
    }
    for name in names {
      while await !request({ try await space.withLock(name) { _ in } }) {}
    }
    print("burst finished after \(failureCount) failed calls")
  }

  /// Takes turns on one lock, so that a grant that neither task knows about blocks both.
  private func contendForLock() async throws {
    try await withThrowingDiscardingTaskGroup { group in
      for contender in 0..<2 {
        group.addTask {
          try await repeatRequest(as: contender) {
            try await space.withLock("lock") { try await work(under: $0) }
          }
        }
      }
    }
  }

  private func lead() async throws {
    try await Election<String>("scheduler", in: space).lead(as: "candidate") { grant in
      try await repeatRequest { try await work(under: grant) }
    }
  }

  /// Adds a job and empties the queue, which fails for as long as any job is stranded.
  private func processJobs() async throws {
    let queue = WorkQueue<String>("jobs", in: space)
    try await repeatRequest {
      if try await queue.count() == 0 { try await queue.add("job") }
      while try await queue.count() > 0 {
        try await queue.next { delivery in
          try await Task.sleep(for: Self.workDuration)
          try await delivery.complete { $0.add(1, to: "done") }
        }
      }
    }
  }

  private func followClock() async throws {
    let clock = try await cluster.namespace("app/clock").mirror(as: String.self)
    for await _ in clock.updates {
      if let entry = clock["now"] { print(entry.value) }
    }
  }

  /// Prints the mirror's value after each write, so that a write alone doesn't count as progress.
  private func writeAndFollowClock() async throws {
    let clock = try await cluster.namespace("app/clock").mirror(as: String.self)
    while true {
      let didWrite = await request { try await space.put("result", "done") }
      if didWrite, let entry = clock["now"] { print(entry.value) }
      try await Task.sleep(for: Self.writeInterval)
    }
  }

  private func work(under grant: Grant) async throws {
    try await Task.sleep(for: Self.workDuration)
    try await space.put("result", "done", under: grant)
  }

  private func repeatRequest(
    as contender: Int = 0,
    _ body: @escaping @Sendable () async throws -> Void
  ) async throws {
    while true {
      if await request(body) { print("ok", contender) }
      try await Task.sleep(for: Self.requestInterval)
    }
  }

  /// Runs `body`, cancels it at the deadline, and returns whether it succeeded.
  @discardableResult
  private func request(
    timeout: Duration = requestTimeout,
    _ body: @escaping @Sendable () async throws -> Void
  ) async -> Bool {
    do {
      try await withThrowingTaskGroup { group in
        group.addTask { try await body() }
        group.addTask {
          try await Task.sleep(for: timeout)
          throw DeadlineExceeded()
        }
        try await group.next()
        group.cancelAll()
      }
      return true
    } catch {
      print("error", error)
      try? await Task.sleep(for: Self.workDuration)
      return false
    }
  }
}

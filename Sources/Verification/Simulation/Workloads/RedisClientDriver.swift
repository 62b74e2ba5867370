import RoostBase

/// What a client of Redis does with a lock.
private struct RedisLockUse {
  enum Phase {
    case acquiring
    case holding
    case releasing
  }

  let lock: Int
  let token: String
  /// Until when the client may count on the lock, if it gets it.
  let until: UInt64
  var phase = Phase.acquiring
}

/// Clients that lock as most programs do: `SET` with `NX` and `PX`, and a script that gives the lock back.
final class RedisClientDriver: TextClientDriver {
  /// A node repeats a command for ten seconds before it says that it can't.
  private static let responseTimeout = 12 * SimulationPlan.second
  private static let release =
    "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end"

  unowned let cluster: SimulatedCluster
  let client: SimulatedHTTPClient
  private var lockUse: RedisLockUse?
  /// Whether the next answer is that to its password.
  private var awaitsLogin = false

  init(_ client: SimulatedHTTPClient, cluster: SimulatedCluster) {
    self.client = client
    self.cluster = cluster
  }

  var isBusy: Bool { lockUse != nil }

  func begin() {
    guard var use = lockUse else {
      if cluster.isWorking { acquireLock() }
      return
    }
    cluster.lockChecker.release(use.lock, by: client.number)
    use.phase = .releasing
    lockUse = use
    sendCommand(["EVAL", Self.release, "1", "lock\(use.lock)", use.token])
  }

  private func acquireLock() {
    let time = client.random.draw(from: 300...4000)
    // Clocks of machines differ by less than a hundredth.
    let use = RedisLockUse(
      lock: Int(client.random.below(2)),
      token: "\(client.number).\(client.step)",
      until: cluster.now + time * 990_000
    )
    lockUse = use
    sendCommand(["SET", "lock\(use.lock)", use.token, "NX", "PX", "\(time)"])
  }

  private func sendCommand(_ words: [String]) {
    let text = "*\(words.count)\r\n" + words.map { "$\($0.utf8.count)\r\n\($0)\r\n" }.joined()
    send(Array(text.utf8))
    schedule(.timeout, after: Self.responseTimeout)
  }

  func processInput() {
    guard let end = client.received.firstRange(of: [13, 10]), let use = lockUse else {
      return
    }
    let answer = String(decoding: client.received[..<end.lowerBound], as: UTF8.self)
    client.received.removeSubrange(..<end.upperBound)
    cluster.trace("client \(client.number + 1)", "hears \(answer) about lock \(use.lock) of Redis")
    if awaitsLogin {
      awaitsLogin = false
      return answer == "+OK" ? processInput() : failConnection("it is refused")
    }
    switch (use.phase, answer) {
    case (.acquiring, "+OK"): hold(use)
    case (.releasing, ":0"):
      if cluster.now < use.until, cluster.checker.checksTime {
        cluster.reportViolation(
          "lost lock",
          "client \(client.number + 1) held lock \(use.lock), and it was gone"
        )
      }
      fallthrough
    case (.acquiring, "$-1"), (.releasing, ":1"):
      if use.phase == .acquiring { cluster.hit(.redisLockRefused) }
      endLockUse()
    default:
      // Without a majority a node says so, and when the cluster can't remember more requests, which tiny limits cause.
      guard answer.hasPrefix("-"), !cluster.hasSettled || answer.hasSuffix("try again later") else {
        return cluster.reportViolation("redis", "client \(client.number + 1) is answered \(answer)")
      }
      endLockUse()
    }
  }

  private func hold(_ use: RedisLockUse) {
    if cluster.checker.checksTime,
      let problem = cluster.lockChecker.acquire(
        use.lock,
        by: client.number,
        until: use.until,
        at: cluster.now
      )
    {
      return cluster.reportViolation("two holders", problem)
    }
    cluster.hit(.redisLockTaken)
    lockUse?.phase = .holding
    client.step += 1
    // Some work longer than they may, and find the lock gone.
    let rest = use.until > cluster.now ? use.until - cluster.now : 0
    schedule(.begin, after: client.random.below(rest + rest / 4 + 1))
  }

  private func endLockUse() {
    lockUse = nil
    scheduleNextOperation()
  }

  /// Prepends `AUTH` to the first request on a connection.
  func authenticated(_ request: [UInt8]) -> [UInt8] {
    guard client.connection == nil else { return request }
    awaitsLogin = true
    return Array("*2\r\n$4\r\nAUTH\r\n$\(adminToken.utf8.count)\r\n\(adminToken)\r\n".utf8)
      + request
  }

  func didDisconnect() {
    guard let lockUse else { return }
    selectNextNode()
    // A holder releases its lock over the next connection.
    if lockUse.phase != .holding { endLockUse() }
  }
}

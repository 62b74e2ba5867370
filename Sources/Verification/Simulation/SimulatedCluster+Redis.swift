import RoostBase

/// What a client of Redis does with a lock.
struct RedisLockUse {
  enum Phase {
    case taking
    case holding
    case givingBack
  }

  let lock: Int
  let token: String
  /// Until when the client may count on the lock, if it gets it.
  let until: UInt64
  var phase = Phase.taking
}

/// Clients that lock as most programs do: `SET` with `NX` and `PX`, and a script that gives the lock back.
extension SimulatedCluster {
  /// A node repeats a command for ten seconds before it says that it can't.
  private static let answerLimit = 12 * SimulationPlan.second
  private static let release =
    "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end"

  func useLock(_ client: SimulatedHTTPClient) {
    guard var use = client.lockUse else {
      if isWorking { takeLock(client) }
      return
    }
    lockChecker.giveBack(use.lock, by: client.number)
    use.phase = .givingBack
    client.lockUse = use
    ask(["EVAL", Self.release, "1", "lock\(use.lock)", use.token], client)
  }

  private func takeLock(_ client: SimulatedHTTPClient) {
    let time = client.random.draw(from: 300...4000)
    // Clocks of machines differ by less than a hundredth.
    let use = RedisLockUse(
      lock: Int(client.random.below(2)),
      token: "\(client.number).\(client.step)",
      until: now + time * 990_000
    )
    client.lockUse = use
    ask(["SET", "lock\(use.lock)", use.token, "NX", "PX", "\(time)"], client)
  }

  private func ask(_ words: [String], _ client: SimulatedHTTPClient) {
    let text = "*\(words.count)\r\n" + words.map { "$\($0.utf8.count)\r\n\($0)\r\n" }.joined()
    send(Array(text.utf8), client)
    plan(.giveUp, of: client, after: Self.answerLimit)
  }

  func takeLockAnswers(_ client: SimulatedHTTPClient) {
    guard let end = client.received.firstRange(of: [13, 10]), let use = client.lockUse else {
      return
    }
    let answer = String(decoding: client.received[..<end.lowerBound], as: UTF8.self)
    client.received.removeSubrange(..<end.upperBound)
    tell("client \(client.number + 1)", "hears \(answer) about lock \(use.lock) of Redis")
    if client.awaitsLogin {
      client.awaitsLogin = false
      return answer == "+OK" ? takeLockAnswers(client) : lose(client, "it is refused")
    }
    switch (use.phase, answer) {
    case (.taking, "+OK"): hold(use, client)
    case (.givingBack, ":0"):
      if now < use.until, checker.checksTime {
        breach("lost lock", "client \(client.number + 1) held lock \(use.lock), and it was gone")
      }
      fallthrough
    case (.taking, "$-1"), (.givingBack, ":1"):
      if use.phase == .taking { meet(.redisLockRefused) }
      endLockUse(client)
    default:
      // Without a majority a node says so, and when the cluster can't remember more requests, which tiny limits cause.
      guard answer.hasPrefix("-"), !hasSettled || answer.hasSuffix("try again later") else {
        return breach("redis", "client \(client.number + 1) is answered \(answer)")
      }
      endLockUse(client)
    }
  }

  private func hold(_ use: RedisLockUse, _ client: SimulatedHTTPClient) {
    if checker.checksTime,
      let problem = lockChecker.take(use.lock, by: client.number, until: use.until, at: now)
    {
      return breach("two holders", problem)
    }
    meet(.redisLockTaken)
    client.lockUse?.phase = .holding
    client.step += 1
    // Some work longer than they may, and find the lock gone.
    let rest = use.until > now ? use.until - now : 0
    plan(.begin, of: client, after: client.random.below(rest + rest / 4 + 1))
  }

  func endLockUse(_ client: SimulatedHTTPClient) {
    client.lockUse = nil
    rest(client)
  }
}

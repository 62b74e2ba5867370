import RoostBase
import RoostWire

/// The state of one acquire, hold, and release cycle.
private struct RedisLockAttempt {
  enum Phase {
    case acquiring
    case holding
    case releasing
  }

  let lock: Int
  let token: String
  /// The time until which the client may assume that it holds the lock, if granted.
  let validUntil: UInt64
  var phase = Phase.acquiring
}

/// Drives a client that uses the standard Redis lock pattern: `SET NX PX` and a release script.
final class RedisClientDriver: TextClientDriver {
  /// The response timeout, which exceeds the ten seconds that a node spends retrying a command.
  static let responseTimeout = 12 * SimulationPlan.second
  private static let releaseScript =
    """
    if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end
    """

  unowned let cluster: SimulatedCluster
  let client: SimulatedHTTPClient
  private var currentAttempt: RedisLockAttempt?
  /// Whether the next reply is for `AUTH`.
  private var isAwaitingAuth = false
  /// The time at which the latest command was sent.
  private var sentAt: UInt64 = 0

  init(_ client: SimulatedHTTPClient, cluster: SimulatedCluster) {
    self.client = client
    self.cluster = cluster
  }

  var isBusy: Bool { currentAttempt != nil }

  func begin() {
    guard var attempt = currentAttempt else {
      if cluster.isWorkloadRunning { acquireLock() }
      return
    }
    cluster.lockChecker.release(attempt.lock, by: client.index)
    attempt.phase = .releasing
    currentAttempt = attempt
    sendCommand(["EVAL", Self.releaseScript, "1", "lock\(attempt.lock)", attempt.token])
  }

  private func acquireLock() {
    let ttlMilliseconds = client.random.draw(from: 300...4000)
    // Count only 99% of the TTL, because clock rates differ by less than 1%.
    let attempt = RedisLockAttempt(
      lock: Int(client.random.below(2)),
      token: "\(client.index).\(client.step)",
      validUntil: cluster.now + ttlMilliseconds * 990_000
    )
    currentAttempt = attempt
    sendCommand(["SET", "lock\(attempt.lock)", attempt.token, "NX", "PX", "\(ttlMilliseconds)"])
  }

  static func encode(_ arguments: [String]) -> [UInt8] {
    let text =
      "*\(arguments.count)\r\n" + arguments.map { "$\($0.utf8.count)\r\n\($0)\r\n" }.joined()
    return Array(text.utf8)
  }

  private func sendCommand(_ arguments: [String]) {
    sentAt = cluster.now
    send(Self.encode(arguments))
    schedule(.timeout, after: Self.responseTimeout)
  }

  func processInput() {
    guard let end = client.receiveBuffer.firstRange(of: [13, 10]), let attempt = currentAttempt
    else {
      return
    }
    let reply = String(decoding: client.receiveBuffer[..<end.lowerBound], as: UTF8.self)
    client.receiveBuffer.removeSubrange(..<end.upperBound)
    cluster.trace("client \(client.index + 1)", "Redis lock \(attempt.lock): received \(reply)")
    if isAwaitingAuth {
      isAwaitingAuth = false
      return reply == "+OK" ? processInput() : failConnection("authentication failed")
    }
    // The replicated state reports a full store or reply cache, so a majority has answered.
    let isAtCapacity =
      reply.hasSuffix(ErrorCode.overloaded.message)
      || reply.hasPrefix("-OOM") && cluster.checker.lastCapacityErrorTime > sentAt
    recordProgress(isComplete: !reply.hasPrefix("-") || isAtCapacity)
    switch (attempt.phase, reply) {
    case (.acquiring, "+OK"): hold(attempt)
    case (.releasing, ":0"):
      if cluster.now < attempt.validUntil, cluster.checker.checksTime {
        report("lost lock", "lost lock \(attempt.lock) before its TTL expired")
      }
      fallthrough
    case (.acquiring, "$-1"), (.releasing, ":1"):
      if attempt.phase == .acquiring { cluster.hit(.redisLockContended) }
      finishAttempt()
    default:
      // Errors are expected until the cluster has had time to recover from the faults, since it may
      // have no quorum. With small limits, the deduplication table can also fill up at any time.
      let isOverloaded = [ErrorCode.overloaded, .busy].contains { reply.hasSuffix($0.message) }
      // The quota model checks that such a rejection was justified.
      let isOverQuota =
        attempt.phase == .acquiring && reply.hasPrefix("-OOM")
        && cluster.checker.quotas.rejectionCount > 0
      guard reply.hasPrefix("-"), !cluster.hasSettled || isOverloaded || isOverQuota else {
        return report("redis", "received unexpected reply \(reply)")
      }
      finishAttempt()
    }
  }

  private func hold(_ attempt: RedisLockAttempt) {
    if cluster.checker.checksTime,
      let violation = cluster.lockChecker.acquire(
        attempt.lock,
        by: client.index,
        until: attempt.validUntil,
        at: cluster.now
      )
    {
      return cluster.reportViolation("multiple lock holders", violation)
    }
    cluster.hit(.redisLockAcquired)
    currentAttempt?.phase = .holding
    client.step += 1
    // Sometimes hold the lock past its TTL, so that it expires before the release.
    let remainingTime = attempt.validUntil > cluster.now ? attempt.validUntil - cluster.now : 0
    schedule(.begin, after: client.random.below(remainingTime + remainingTime / 4 + 1))
  }

  private func recordProgress(isComplete: Bool) {
    cluster.recordProgress(of: client.index, .write, startedAt: sentAt, isComplete: isComplete)
  }

  private func finishAttempt() {
    currentAttempt = nil
    scheduleNextOperation()
  }

  /// Prepends `AUTH` to the first request on a connection.
  func authenticated(_ request: [UInt8]) -> [UInt8] {
    guard client.connection == nil else { return request }
    isAwaitingAuth = true
    return Self.encode(["AUTH", adminToken]) + request
  }

  func didDisconnect() {
    selectNextNode()
    guard let currentAttempt else { return }
    // A holder releases its lock over the next connection.
    guard currentAttempt.phase != .holding else { return }
    recordProgress(isComplete: false)
    finishAttempt()
  }
}

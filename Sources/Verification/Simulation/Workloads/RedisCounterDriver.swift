import RoostBase

/// Checks that the increments of a counter are linearizable.
struct CounterChecker {
  private var values: Set<Int> = []
  /// The highest value that any client has received.
  private(set) var maxValue = 0

  /// Records a result, given ``maxValue`` at the start of the call, and returns any violation.
  mutating func record(_ value: Int, after earlierValue: Int) -> String? {
    maxValue = max(maxValue, value)
    guard values.insert(value).inserted else { return "two increments returned \(value)" }
    return value > earlierValue ? nil : "an increment returned \(value) after \(earlierValue)"
  }
}

/// Drives a client that increments a hot key with a script, in bursts that all such clients share.
final class RedisCounterDriver: TextClientDriver {
  private static let script = "return redis.call('incr', KEYS[1])"
  private static let burstInterval = 2 * SimulationPlan.second
  private static let burstDuration = SimulationPlan.second / 10

  unowned let cluster: SimulatedCluster
  let client: SimulatedHTTPClient
  /// The counter's highest known value when the current call began, or `nil` between calls.
  private var earlierValue: Int?
  private var isAwaitingAuth = false

  init(_ client: SimulatedHTTPClient, cluster: SimulatedCluster) {
    self.client = client
    self.cluster = cluster
  }

  var isBusy: Bool { earlierValue != nil }

  func begin() {
    // The procedures that follow the faults may roll the counter back.
    guard cluster.isWorkloadRunning, !cluster.faults.isHealed else { return }
    let offset = cluster.now % Self.burstInterval
    guard offset < Self.burstDuration else {
      return schedule(.begin, after: Self.burstInterval - offset)
    }
    earlierValue = cluster.counterChecker.maxValue
    send(RedisClientDriver.encode(["EVAL", Self.script, "1", "counter"]))
    schedule(.timeout, after: RedisClientDriver.responseTimeout)
  }

  func processInput() {
    guard let end = client.receiveBuffer.firstRange(of: [13, 10]), let earlierValue else { return }
    let reply = String(decoding: client.receiveBuffer[..<end.lowerBound], as: UTF8.self)
    client.receiveBuffer.removeSubrange(..<end.upperBound)
    cluster.trace("client \(client.index + 1)", "Redis counter: received \(reply)")
    if isAwaitingAuth {
      isAwaitingAuth = false
      return reply == "+OK" ? processInput() : failConnection("authentication failed")
    }
    guard !reply.hasPrefix("-") else { return didDisconnect() }
    guard let value = Int(reply.dropFirst()) else {
      return cluster.reportViolation("redis", "unexpected reply \(reply) to an increment")
    }
    if let violation = cluster.counterChecker.record(value, after: earlierValue) {
      return cluster.reportViolation("redis counter", violation)
    }
    if value > earlierValue + 1 { cluster.hit(.redisCounterContended) }
    self.earlierValue = nil
    client.step += 1
    schedule(.begin, after: client.random.below(1_000_000))
  }

  func authenticated(_ request: [UInt8]) -> [UInt8] {
    guard client.connection == nil else { return request }
    isAwaitingAuth = true
    return RedisClientDriver.encode(["AUTH", adminToken]) + request
  }

  func didDisconnect() {
    guard earlierValue.take() != nil else { return }
    selectNextNode()
    scheduleNextOperation()
  }
}

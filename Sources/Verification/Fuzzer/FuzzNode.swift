import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostServer
import RoostStore
import RoostWire

/// A single-node cluster that checks the cost of each turn.
final class FuzzNode {
  var host: InMemoryNode
  var report = FuzzReport()
  var maxTurnWork: Int
  /// The limit on the server's client memory.
  ///
  /// Replies may fill the pool twice over, and a few connections may overdraw it.
  var maxClientMemory: Int
  private var lastRequestID: UInt64 = 0
  private let meters: FuzzMeters
  private let initialResidentSize: UInt64

  init(frontends: [Frontend], meters: FuzzMeters, random: inout SplitMix64) {
    var settings = ServerSettings(id: NodeID(1), cluster: ClusterID(7)) { address in
      address.split(separator: ":").first.map { String($0) }
    }
    settings.frontends = frontends
    settings.auditsWrites = random.chance(1, in: 4)
    if random.chance(1, in: 2) { settings.maxClientBufferBytes = 2 << 20 }
    if random.chance(1, in: 4) { settings.turnBudget = 256 << 10 }
    host = InMemoryNode(
      settings,
      initialState: .singleMember,
      random: (random.split(), random.split())
    )
    maxTurnWork = host.server.maxTurnWork
    maxClientMemory = 2 * settings.maxClientBufferBytes + 64 << 20
    self.meters = meters
    initialResidentSize = meters.residentByteCount()
  }

  var server: Server { _read { yield host.server } }

  /// Whether the server has nothing to do until a timer fires or a client acts.
  var isIdle: Bool { server.nextDeadline > host.now }

  func fail(_ violation: FuzzReport.Violation, _ message: String) {
    guard report.violations[violation] == nil else { return }
    report.violations[violation] = "turn \(report.turnTimes.count): \(message)"
  }

  /// Advances the clock and runs one turn.
  func turn(after duration: Duration) {
    let (start, now) = (meters.cpuNanoseconds(), host.now.advanced(by: duration))
    host.server.setWallTime(1_700_000_000_000 + Int64(now.nanoseconds / 1_000_000))
    host.turn(after: duration) { step, server in
      if case .connect(let id, _) = step { server.didDisconnect(id, because: "connection refused") }
    }
    report.turnTimes.append(meters.cpuNanoseconds() - start)

    if server.turnWork > maxTurnWork {
      fail(.workBudget, "did \(server.turnWork) units of work; the limit is \(maxTurnWork)")
    }
    let memory = server.clientMemoryByteCount
    if memory > maxClientMemory {
      fail(.clientMemory, "clients hold \(memory) bytes; the limit is \(maxClientMemory)")
    }
    guard report.turnTimes.count % 16 == 0 else { return }
    let resident = meters.residentByteCount()
    if resident > initialResidentSize + meters.maxResidentGrowth {
      fail(.residentMemory, "resident size grew from \(initialResidentSize) to \(resident) bytes")
    }
  }

  // MARK: Well-behaved requests

  /// Returns a frame for a command, with a new one-shot ID unless `identity` is given.
  func frame(_ command: Command, identity: RequestIdentity? = nil) -> [UInt8] {
    lastRequestID += 1
    let expiry = ClusterTime(server.clusterTime.rawValue + 30_000_000_000)
    let oneShot = RequestIdentity.oneShot(OneShotID(high: 5, low: lastRequestID), expiry: expiry)
    return NativeDialect.frame(.request, Request(identity ?? oneShot, command).encoded())
  }

  /// Sends one frame on a new connection, as `user` or else as the data directory's owner.
  ///
  /// - Returns: The reply, or `nil` if none arrives within two seconds and 2,000 turns.
  func call(_ frame: [UInt8], as user: FuzzUser?, afterTurn: () -> Void = {}) -> Reply? {
    let socket = host.connect(from: user == nil ? .dataDirectory : .loopback)
    defer { host.disconnect(socket) }
    host[socket].unsent += NativeDialect.greeting(token: user?.token) + frame
    for _ in 0..<2000 {
      turn(after: .milliseconds(1))
      afterTurn()
      var (dialect, buffer) = (NativeDialect(), host[socket].received[...])
      if let body = dialect.takeReplies(from: &buffer).dropFirst(user == nil ? 0 : 1).first {
        return try? Reply(decodingAll: body)
      }
    }
    return nil
  }

  /// Runs a command that must succeed.
  @discardableResult
  func execute(
    _ command: Command,
    as user: FuzzUser? = nil,
    identity: RequestIdentity? = nil
  )
    -> Reply
  {
    let reply = call(frame(command, identity: identity), as: user)
    guard let reply, reply.isSuccess else {
      preconditionFailure("fuzzer setup failed: \(String(describing: reply))")
    }
    return reply
  }
}

extension Reply {
  var isSuccess: Bool { if case .failure = self { false } else { true } }
}

import RoostBase
import RoostWire

/// The connections to the node under test, and the checks on its use of CPU time and memory.
final class FuzzNode {
  /// The minimum lifetime of a one-shot ID from ``frame(_:identity:)``.
  private static let oneShotLifetime = Duration.nanoseconds(2 << 34)

  let target: any FuzzTarget
  var limits: FuzzLimits
  var report = FuzzReport()
  /// The node's status at the end of the last turn.
  private(set) var status = NodeStatus()
  /// The times at which the cached replies to well-behaved requests expire.
  private(set) var expiries: Set<UInt64> = []
  private var sockets: [FuzzSocket] = []
  private let probe: FuzzSocket
  private var probeReplies = ReplyReader()
  private var lastRequestID: UInt64 = 0

  /// Waits until the node is the leader and has set its quota.
  init(_ target: any FuzzTarget, limits: FuzzLimits) {
    self.target = target
    self.limits = limits
    probe = FuzzSocket(target.connect(over: .adminSocket))
    probe.unsent += NativeDialect.greeting(token: nil)
    while isAlive, status[.quotaBytes] == 0, target.uptime < limits.timeout { turn() }
  }

  var isAlive: Bool { report.violations[.crash] == nil }

  func fail(_ violation: FuzzReport.Violation, _ message: String) {
    if isAlive, report.violations[violation] == nil { report.violations[violation] = message }
  }

  /// The end of the node's log, which says why the node exited or closed a connection.
  var recentLog: String { target.logLines.suffix(30).joined(separator: "\n") }

  func connect(over transport: FuzzTransport) -> FuzzSocket {
    let socket = FuzzSocket(target.connect(over: transport))
    sockets.append(socket)
    return socket
  }

  /// Serves every socket once, waits for the node to answer, and returns whether any bytes moved.
  @discardableResult
  func turn() -> Bool {
    sockets.removeAll { !$0.isOpen }
    let hasMoved = sockets.count { $0.exchange() } > 0
    measureStall()
    if !hasMoved { target.pause() }
    return hasMoved
  }

  /// Requests the status, and measures the CPU time that the event loop uses before it answers.
  ///
  /// A sample counts only if the reply is still missing after it was taken. The result is therefore
  /// a lower bound, however long either process is descheduled.
  private func measureStall() {
    probe.unsent += NativeDialect.frame(.status, [])
    probe.exchange()
    let (start, deadline) = (target.loopNanoseconds, target.uptime + limits.timeout)
    while isAlive {
      let sample = target.loopNanoseconds
      if let body = probeReplies.next(on: probe) {
        return status = (try? NodeStatus(decodingAll: body)) ?? status
      }
      report.longestStall = max(report.longestStall, sample - min(start, sample))
      if !target.isRunning || target.uptime > deadline {
        fail(.crash, "the node \(target.isRunning ? "hangs" : "exited"):\n\(recentLog)")
      }
      target.pause()
    }
  }

  /// Checks that the node comes to rest without clients, and what it has used up to then.
  func finish() {
    for socket in sockets { socket.close() }
    let start = target.loopNanoseconds
    while isAlive {
      let (before, end) = (target.loopNanoseconds, target.uptime + .milliseconds(50))
      while target.uptime < end { target.pause() }
      guard target.loopNanoseconds > before + 10_000_000 else { break }
      guard target.loopNanoseconds < start + 50 * limits.stallNanoseconds else {
        fail(.livelock, "the node stays busy without clients")
        break
      }
    }
    turn()
    report.peakByteCount = target.peakByteCount
    if report.peakByteCount > limits.byteCount {
      fail(.memory, "used \(report.peakByteCount >> 20) MiB of \(limits.byteCount >> 20)")
    }
    if report.longestStall > limits.stallNanoseconds {
      fail(.stall, "answered nothing for \(report.longestStall / 1_000_000) ms of CPU time")
    }
  }

  // MARK: Well-behaved requests

  /// Returns a frame for a command, with a new one-shot ID unless `identity` is given.
  private func frame(_ command: Command, identity: RequestIdentity?) -> [UInt8] {
    lastRequestID += 1
    // Rounding lets one log entry expire all of the setup's replies.
    let expiry = ClusterTime((status.clusterTime.rawValue >> 34 + 3) << 34)
    expiries.insert(expiry.rawValue)
    let oneShot = RequestIdentity.oneShot(OneShotID(high: 5, low: lastRequestID), expiry: expiry)
    return NativeDialect.frame(.request, Request(identity ?? oneShot, command).encoded())
  }

  /// Sends one frame on a new connection, as `user` or else as the data directory's owner.
  ///
  /// - Returns: The reply, or `nil` if none arrives within the CPU time of 20 stalls.
  func call(_ frame: [UInt8], as user: FuzzUser?, afterTurn: () -> Void = {}) -> Reply? {
    let socket = connect(over: user == nil ? .adminSocket : .tls)
    defer { socket.close() }
    socket.unsent += NativeDialect.greeting(token: user?.token) + frame
    var replies = ReplyReader(skippedCount: user == nil ? 0 : 1)
    var (cpuDeadline, deadline) = (UInt64.max, target.uptime + limits.timeout)
    while isAlive {
      let isLate = target.loopNanoseconds > cpuDeadline || target.uptime > deadline
      if let body = replies.next(on: socket) { return try? Reply(decodingAll: body) }
      guard socket.isOpen, !isLate else { break }
      if socket.unsent.isEmpty {
        cpuDeadline = min(cpuDeadline, target.loopNanoseconds + 20 * limits.stallNanoseconds)
      }
      turn()
      afterTurn()
    }
    return nil
  }

  /// Sends a command like ``call(_:as:afterTurn:)``.
  ///
  /// A one-shot ID's lifetime counts from the last log entry, so it can end before the request is
  /// applied, or even sent. The request then gets a new ID, if the timeout leaves room for one.
  func submit(
    _ command: Command,
    as user: FuzzUser?,
    identity: RequestIdentity? = nil,
    afterTurn: () -> Void = {}
  )
    -> Reply?
  {
    let lastAttemptDeadline = target.uptime + limits.timeout - Self.oneShotLifetime
    while true {
      let reply = call(frame(command, identity: identity), as: user, afterTurn: afterTurn)
      // The detail is the cluster time, which must be past the expiry and must not have jumped.
      guard case .failure(let failure)? = reply, failure.code == .oneShotExpired,
        expiries.allSatisfy({ $0 < failure.detail }), .nanoseconds(failure.detail) < target.uptime,
        target.uptime < lastAttemptDeadline
      else { return reply }
    }
  }

  /// Runs a command that must succeed.
  @discardableResult
  func execute(
    _ command: Command,
    as user: FuzzUser? = nil,
    identity: RequestIdentity? = nil
  )
    -> Reply?
  {
    let reply = submit(command, as: user, identity: identity)
    if reply?.isSuccess != true { fail(.bystander, "setup failed: \(String(describing: reply))") }
    return reply
  }
}

/// Reads the replies on a native connection that has one request in flight.
private struct ReplyReader {
  /// The number of replies to ignore.
  var skippedCount = 0
  var dialect = NativeDialect()

  mutating func next(on socket: FuzzSocket) -> [UInt8]? {
    socket.exchange()
    var buffer = socket.received[...]
    let replies = dialect.takeReplies(from: &buffer)
    socket.received = Array(buffer)
    defer { skippedCount = max(skippedCount - replies.count, 0) }
    return replies.dropFirst(skippedCount).first
  }
}

extension Reply {
  var isSuccess: Bool { if case .failure = self { false } else { true } }
}

import RoostBase
import RoostCodec
import RoostReports
import RoostWire

/// The handler for liveness and readiness probes.
///
/// - `/livez` is for process supervisors. It ignores leadership, disk space, and latency, because a
///   restart wouldn't fix them.
/// - `/readyz` is for load balancers. It checks that this node can complete a linearizable read.
/// - `/health` is the same check as `/readyz` in etcd's response format, and also fails on NOSPACE.
///
/// The probes accept etcd's query parameters and check names, and like etcd ignore unknown ones.
struct HealthCheck: HTTPExchange {
  enum Probe: Sendable {
    case liveness
    case readiness
    case etcdHealth
  }

  /// One of etcd's named checks, each of which covers some of this node's results.
  private enum NamedCheck: String, CaseIterable, Sendable {
    case dataCorruption = "data_corruption"
    case serializableRead = "serializable_read"
    case linearizableRead = "linearizable_read"
    case nonLearner = "non_learner"
  }

  struct CheckResult: Equatable, Sendable {
    let name: String
    let reason: String
    var hasFailed = false

    var line: String { "\(hasFailed ? "failed" : "ok") \(name): \(reason)\n" }
  }

  /// The paths of all probes and of their individual checks.
  static let paths =
    ["/livez", "/readyz", "/health", "/livez/\(NamedCheck.serializableRead.rawValue)"]
    + NamedCheck.allCases.map { "/readyz/\($0.rawValue)" }

  /// The timeout for the readiness read, chosen to fit within the typical 1-second probe timeout.
  private static let readTimeout = Duration.milliseconds(800)

  private let probe: Probe
  private var checks: [NamedCheck]
  /// The alarms that fail `/health`.
  private var alarmKinds: [Alarm.Kind] = []
  /// Whether to list the named checks, or `nil` to list this node's own results.
  private var isVerbose: Bool?
  private var status: NodeStatus?
  private var readResult: CheckResult?
  private var requestedAt = Instant(nanoseconds: 0)

  /// Creates the handler for a path and consumes its parameters, or returns `nil` for other paths.
  init?(path: String, _ target: inout HTTPTarget) {
    let components = path.split(separator: "/", maxSplits: 1)
    switch components.first {
    case "livez"?:
      probe = .liveness
      checks = [.serializableRead]
    case "readyz"?:
      probe = .readiness
      checks = [.dataCorruption, .serializableRead, .linearizableRead]
    case "health"?:
      probe = .etcdHealth
      checks = [.serializableRead, .linearizableRead]
    default: return nil
    }
    let parameters = target.takeAll().map {
      (name: $0.name, value: String(decoding: $0.value, as: UTF8.self))
    }
    let excluded = parameters.filter { $0.name == "exclude" }.map { $0.value }
    if components.count > 1 {
      guard let check = NamedCheck(rawValue: String(components[1])),
        probe == .readiness || probe == .liveness && check == .serializableRead
      else { return nil }
      checks = [check]
      isVerbose = false
    } else if probe == .etcdHealth {
      alarmKinds = Alarm.Kind.allCases.filter { !excluded.contains($0.name) }
      if parameters.first(where: { $0.name == "serializable" })?.value == "true" {
        checks = [.serializableRead]
      }
    } else {
      checks.removeAll { excluded.contains($0.rawValue) }
    }
    if parameters.contains(where: { $0.name == "verbose" }) { isVerbose = true }
  }

  /// The consistency level of the probe's read, or `nil` if the node's status is enough.
  private var readLevel: ReadLevel? {
    if checks.contains(.linearizableRead) { return .linearizable }
    return probe != .liveness && checks.contains(.serializableRead) ? .serializable : nil
  }

  mutating func begin(_ scope: inout HTTPScope) {
    requestedAt = scope.context.now
    // Probes don't send a token. Bypassing authentication is safe because they expose only health.
    scope.output.credential = .owner
    scope.submit(.status)
    guard let readLevel else { return }
    scope.submit(Query.status, readLevel, step: 1, retryTimeout: .zero)
    scope.timerDeadline = requestedAt.advanced(by: Self.readTimeout)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    if step == 0 {
      guard let status = try? NodeStatus(decodingAll: reply) else { throw .unexpectedReply }
      self.status = status
    } else {
      do throws(HTTPError) {
        _ = try Reply(reply)
        let elapsed = HumanFormat.time(scope.context.now.nanoseconds(since: requestedAt))
        readResult = CheckResult(name: "read", reason: "completed in \(elapsed)")
      } catch {
        readResult = CheckResult(name: "read", reason: error.message, hasFailed: true)
      }
    }
    guard let status, readLevel == nil || readResult != nil else { return }
    respond(status, &scope)
  }

  mutating func handleTimer(_ scope: inout HTTPScope) throws(HTTPError) {
    let limit = HumanFormat.time(Self.readTimeout.wholeNanoseconds)
    readResult =
      readResult ?? CheckResult(name: "read", reason: "timed out after \(limit)", hasFailed: true)
    guard let status else { throw HTTPError(sharing: .busy, "timed out waiting for node status") }
    respond(status, &scope)
  }

  private func results(of check: NamedCheck, _ status: NodeStatus) -> [CheckResult] {
    switch check {
    case .serializableRead where probe == .liveness:
      return [
        CheckResult(
          name: "loop",
          reason: "running for \(HumanFormat.time(status.uptimeNanoseconds))"
        ),
        // A disk failure terminates the node to avoid acknowledging writes that could be lost, so
        // this check passes whenever the node is running.
        CheckResult(name: "disk", reason: "no log write failures"),
      ]
    case .serializableRead: return readLevel == .serializable ? readResult.map { [$0] } ?? [] : []
    case .linearizableRead:
      return Self.clusterChecks(for: status) + (readResult.map { [$0] } ?? [])
    case .dataCorruption:
      guard status.alarms.contains(where: { $0.kind == .corrupt }) else { return [] }
      return [CheckResult(name: "alarm", reason: "CORRUPT is active", hasFailed: true)]
    case .nonLearner:
      guard status.role == .learner else { return [] }
      return [CheckResult(name: "member", reason: "this node is a learner", hasFailed: true)]
    }
  }

  /// Returns a description of the failed results, or `nil` if all passed.
  private static func failureReason(of results: [CheckResult]) -> String? {
    let failures = results.filter(\.hasFailed).map { "\($0.name): \($0.reason)" }
    return failures.isEmpty ? nil : failures.joined(separator: "; ")
  }

  private func respond(_ status: NodeStatus, _ scope: inout HTTPScope) {
    let allResults = checks.flatMap { results(of: $0, status) }
    let alarm = status.alarms.first { alarmKinds.contains($0.kind) }
    let reason = alarm.map { "ALARM \($0.kind.name)" } ?? Self.failureReason(of: allResults)
    let code = reason == nil ? HTTPStatus.ok : .unavailable
    guard probe != .etcdHealth else {
      let json = JSON.members(
        ("health", .string(reason == nil ? "true" : "false")),
        ("reason", reason.map { .string($0) })
      )
      return scope.respond(HTTPResponse(code, json: json))
    }
    guard let isVerbose else {
      return scope.respond(HTTPResponse(code, text: allResults.map(\.line).joined()))
    }
    var text = ""
    for check in checks where isVerbose || reason != nil {
      let failure = Self.failureReason(of: results(of: check, status))
      text += failure.map { "[-]\(check.rawValue) failed: \($0)\n" } ?? "[+]\(check.rawValue) ok\n"
    }
    scope.respond(HTTPResponse(code, text: reason == nil ? text + "ok\n" : text))
  }

  /// Returns the results of the leader, quorum, and membership checks that apply to the node's
  /// role.
  static func clusterChecks(for status: NodeStatus) -> [CheckResult] {
    let sinceContact = HumanFormat.time(status.nanosecondsSinceContact)
    let peers = status.members.filter { $0.id != status.node }
    let unresponsive = peers.filter { $0.nanosecondsSinceContact > 1_000_000_000 }
    switch status.role {
    case .leader:
      let voters = status.members.filter(\.isVoter)
      let unavailable = voters.filter { !$0.isAvailable }
      let suffix = unavailable.isEmpty ? "" : "; unavailable: \(formatIDs(unavailable))"
      // Readiness covers reads, which need only a quorum that responds to heartbeats.
      let respondingCount = voters.count { $0.fault?.isResponsive ?? true }
      return [
        CheckResult(name: "leader", reason: "this node, in term \(status.term)"),
        CheckResult(
          name: "quorum",
          reason:
            "\(voters.count - unavailable.count) of \(voters.count) voters available\(suffix)",
          hasFailed: respondingCount < voters.count / 2 + 1
        ),
      ]
    case .nonMember:
      return [CheckResult(name: "member", reason: nonMemberReason(status), hasFailed: true)]
    case .follower, .candidate, .learner:
      guard status.leader == .zero else {
        return [
          CheckResult(
            name: "leader",
            reason: "node \(status.leader), last contact \(sinceContact) ago"
          )
        ]
      }
      let suffix = unresponsive.isEmpty ? "" : "; no response from \(formatIDs(unresponsive))"
      return [
        CheckResult(
          name: "leader",
          reason: "no contact for \(sinceContact)\(suffix)",
          hasFailed: true
        )
      ]
    }
  }

  /// Returns the reason why a node isn't a member, and the fix if there is one.
  private static func nonMemberReason(_ status: NodeStatus) -> String {
    if let fault = status.fault {
      let fix =
        switch fault {
        case .lostData: "; run kvctl member replace \(status.node)"
        case .replacedData: "; run kvctl doctor"
        default: ""
        }
      return "this node \(fault.summary)\(fix)"
    }
    if status[.isBootstrapping] != 0 { return "this node is waiting for the other initial members" }
    return status.members.isEmpty
      ? "this node has no data; run kvctl init, or kvctl member add ADDRESS"
      : "this node was removed or replaced, or is still catching up after being added"
  }

  private static func formatIDs(_ members: [MemberSummary]) -> String {
    HumanFormat.list(members.map { "\($0.id)" })
  }
}

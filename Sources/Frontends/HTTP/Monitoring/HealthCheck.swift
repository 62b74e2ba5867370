import RoostBase
import RoostCodec
import RoostReports
import RoostWire

/// The handler for liveness and readiness probes.
///
/// - `/livez` is for process supervisors. It ignores leadership, disk space, and latency, because a
///   restart wouldn't fix them.
/// - `/readyz` is for load balancers. It checks that this node can complete a linearizable read.
/// - `/health` is the same check as `/readyz`, in etcd's response format.
struct HealthCheck: HTTPExchange {
  enum Probe: Sendable {
    case liveness
    case readiness
    case etcdHealth
  }

  struct CheckResult: Equatable, Sendable {
    let name: String
    let reason: String
    var hasFailed = false

    var line: String { "\(hasFailed ? "failed" : "ok") \(name): \(reason)\n" }
  }

  /// The timeout for the readiness read, chosen to fit within the typical 1-second probe timeout.
  private static let readTimeout = Duration.milliseconds(800)

  let probe: Probe
  private var status: NodeStatus?
  private var readResult: CheckResult?
  private var requestedAt = Instant(nanoseconds: 0)

  init(_ probe: Probe) { self.probe = probe }

  mutating func begin(_ turn: inout HTTPTurn) {
    requestedAt = turn.context.now
    // Probes don't send a token. Bypassing authentication is safe because they expose only health.
    turn.output.credential = .owner
    turn.submit(.status)
    guard probe != .liveness else { return }
    turn.submit(Query.status, step: 1, retryTimeout: .zero)
    turn.timerDeadline = requestedAt.advanced(by: Self.readTimeout)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    if step == 0 {
      guard let status = try? NodeStatus(decodingAll: reply) else { throw .unexpectedReply }
      self.status = status
    } else {
      do throws(HTTPError) {
        _ = try Reply(reply)
        let elapsed = HumanFormat.time(turn.context.now.nanoseconds(since: requestedAt))
        readResult = CheckResult(name: "read", reason: "completed in \(elapsed)")
      } catch {
        readResult = CheckResult(name: "read", reason: error.message, hasFailed: true)
      }
    }
    guard let status, probe == .liveness || readResult != nil else { return }
    respond(status, &turn)
  }

  mutating func handleTimer(_ turn: inout HTTPTurn) throws(HTTPError) {
    let limit = HumanFormat.time(Self.readTimeout.wholeNanoseconds)
    readResult =
      readResult ?? CheckResult(name: "read", reason: "timed out after \(limit)", hasFailed: true)
    guard let status else { throw HTTPError(.unavailable, "timed out waiting for node status") }
    respond(status, &turn)
  }

  private func respond(_ status: NodeStatus, _ turn: inout HTTPTurn) {
    var results: [CheckResult]
    if probe == .liveness {
      results = [
        CheckResult(
          name: "loop",
          reason: "running for \(HumanFormat.time(status.uptimeNanoseconds))"
        ),
        // A disk failure terminates the node to avoid acknowledging writes that could be lost, so
        // this check passes whenever the node is running.
        CheckResult(name: "disk", reason: "no log write failures"),
      ]
    } else {
      results = Self.clusterChecks(for: status)
      if let readResult { results.append(readResult) }
    }
    let failures = results.filter(\.hasFailed)
    let code = failures.isEmpty ? HTTPStatus.ok : .unavailable
    guard probe == .etcdHealth else {
      return turn.respond(HTTPResponse(code, text: results.map(\.line).joined()))
    }
    let reason = failures.map { "\($0.name): \($0.reason)" }.joined(separator: "; ")
    turn.respond(
      HTTPResponse(
        code,
        json: .members(
          ("health", .string(failures.isEmpty ? "true" : "false")),
          ("reason", failures.isEmpty ? nil : .string(reason))
        )
      )
    )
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
      let respondingCount = voters.count { $0.fault != .notReplicating }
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
      return [
        CheckResult(
          name: "member",
          reason:
            status.fault.map { "this node \($0.summary)" }
            ?? "this node is waiting to bootstrap or join, was removed, or lost its data",
          hasFailed: true
        )
      ]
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

  private static func formatIDs(_ members: [MemberSummary]) -> String {
    HumanFormat.list(members.map { "\($0.id)" })
  }
}

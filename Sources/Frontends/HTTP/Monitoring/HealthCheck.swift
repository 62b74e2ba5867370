import RoostBase
import RoostCodec
import RoostReports
import RoostWire

/// Answers whether a node is alive, and whether it can serve, with a reason for each.
///
/// Three questions, since each has another remedy. Who restarts nodes asks `/livez`: it never asks for a leader, for
/// space or for speed, which no restart brings. Who sends clients asks `/readyz`: whether this node can answer a
/// linearizable read, which it tries. `/health` is the same in the form that etcd has.
struct HealthCheck: HTTPExchange {
  enum Probe: Sendable {
    case isAlive
    case isReady
    case isReadyForEtcdProbes
  }

  /// One thing that was looked at.
  struct CheckResult: Equatable, Sendable {
    let name: String
    let reason: String
    var hasFailed = false

    var line: String { "\(hasFailed ? "failed" : "ok") \(name): \(reason)\n" }
  }

  /// How long the read may take; who probes mostly gives up after a second.
  private static let readTimeout = Duration.milliseconds(800)

  let probe: Probe
  private var status: NodeStatus?
  private var read: CheckResult?
  private var requestedAt = Instant(nanoseconds: 0)

  init(_ probe: Probe) { self.probe = probe }

  mutating func begin(_ turn: inout HTTPTurn) {
    requestedAt = turn.context.now
    // Who probes has no token, and is told no more than whether the node serves.
    turn.output.credential = .owner
    turn.submit(.status)
    guard probe != .isAlive else { return }
    turn.submit(Query.status, step: 1, retryTimeout: .zero)
    turn.wakeAt = requestedAt.advanced(by: Self.readTimeout)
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
        let time = HumanFormat.time(turn.context.now.nanoseconds(since: requestedAt))
        read = CheckResult(name: "read", reason: "answered in \(time)")
      } catch {
        read = CheckResult(name: "read", reason: error.error, hasFailed: true)
      }
    }
    guard let status, probe == .isAlive || read != nil else { return }
    respond(status, &turn)
  }

  mutating func wake(_ turn: inout HTTPTurn) throws(HTTPError) {
    let limit = HumanFormat.time(Self.readTimeout.wholeNanoseconds)
    read = read ?? CheckResult(name: "read", reason: "no answer within \(limit)", hasFailed: true)
    guard let status else { throw HTTPError(.unavailable, "the node does not tell its status") }
    respond(status, &turn)
  }

  private func respond(_ status: NodeStatus, _ turn: inout HTTPTurn) {
    var findings: [CheckResult]
    if probe == .isAlive {
      findings = [
        CheckResult(
          name: "loop",
          reason: "has turned for \(HumanFormat.time(status.uptimeNanoseconds))"
        ),
        // A node whose disk fails ends itself, since what it would acknowledge could be lost.
        CheckResult(name: "disk", reason: "no write of the log has failed"),
      ]
    } else {
      findings = Self.findings(in: status)
      if let read { findings.append(read) }
    }
    let failures = findings.filter(\.hasFailed)
    let code = failures.isEmpty ? HTTPStatus.ok : .unavailable
    guard probe == .isReadyForEtcdProbes else {
      return turn.respond(HTTPResponse(code, text: findings.map(\.line).joined()))
    }
    let reason = failures.map { "\($0.name): \($0.reason)" }.joined(separator: "; ")
    turn.respond(
      HTTPResponse(
        code,
        json: .members(
          ("health", .text(failures.isEmpty ? "true" : "false")),
          ("reason", failures.isEmpty ? nil : .text(reason))
        )
      )
    )
  }

  /// What a node's status says about its cluster.
  static func findings(in status: NodeStatus) -> [CheckResult] {
    let quiet = HumanFormat.time(status.nanosecondsSinceContact)
    let others = status.members.filter { $0.id != status.node }
    let silent = others.filter { $0.nanosecondsSinceContact > 1_000_000_000 }
    switch status.role {
    case .leader:
      let voters = status.members.filter(\.isVoter)
      let unavailable = voters.filter { !$0.isAvailable }
      let missing = unavailable.isEmpty ? "" : "; unavailable: \(names(unavailable))"
      // Readiness covers reads, which need only a quorum that responds to heartbeats.
      let responding = voters.count { $0.fault != .notReplicating }
      return [
        CheckResult(name: "leader", reason: "this node, in term \(status.term)"),
        CheckResult(
          name: "quorum",
          reason:
            "\(voters.count - unavailable.count) of \(voters.count) voters available\(missing)",
          hasFailed: responding < voters.count / 2 + 1
        ),
      ]
    case .outsider:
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
        return [CheckResult(name: "leader", reason: "node \(status.leader), heard \(quiet) ago")]
      }
      let missing = silent.isEmpty ? "" : "; no answer from \(names(silent))"
      return [
        CheckResult(name: "leader", reason: "none heard for \(quiet)\(missing)", hasFailed: true)
      ]
    }
  }

  private static func names(_ members: [MemberSummary]) -> String {
    HumanFormat.list(members.map { "\($0.id)" })
  }
}

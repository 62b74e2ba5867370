import RoostBase
import RoostStore
import RoostWire
import Foundation
import TestSupport
import Testing

/// Tests the liveness, readiness, and metrics endpoints.
@Suite struct HealthTests {
  private static func leaderless() -> ClusterStatus {
    var node = ClusterStatus.example.nodes[0]
    node.leader = .zero
    node.role = .candidate
    node.nanosecondsSinceContact = 4_200_000_000
    node.members[1].nanosecondsSinceContact = 4_300_000_000
    node.members[2].nanosecondsSinceContact = .max
    return ClusterStatus(responder: NodeID(1), nodes: [node])
  }

  // Invariants: K1.
  @Test func leaderlessNodeIsLiveButNotReady() {
    var server = CodecTestServer()
    server.cluster = Self.leaderless()
    server.failure = .noQuorum
    let readiness = server.sendRequest("GET /readyz")
    #expect(readiness.status == "503 Service Unavailable")
    #expect(
      readiness.body.hasPrefix("failed leader: no contact for 4.2 s; no response from 2 and 3\n")
    )
    #expect(server.sendRequest("GET /livez").status == "200 OK")
    let health = server.sendRequest("GET /health")
    #expect(health.status.hasPrefix("503") && health.body.hasPrefix("{\"health\":\"false\""))
  }

  @Test func healthHonorsEtcdParameters() {
    var server = CodecTestServer()
    server.run(.setAlarm(Alarm(.noSpace, member: 1), isActive: true))
    let health = server.sendRequest("GET /health?serializable=true")
    #expect(health.status.hasPrefix("503") && health.body.contains("ALARM NOSPACE"))
    #expect(server.sendRequest("GET /readyz").status == "200 OK")
    #expect(server.sendRequest("GET /metrics").body.contains("roost_alarm{type=\"NOSPACE\"} 1"))
    server.cluster = Self.leaderless()
    let probe = "GET /health?exclude=CORRUPT&exclude=NOSPACE&other&serializable="
    #expect(server.sendRequest(probe + "false").status.hasPrefix("503"))
    #expect(server.sendRequest(probe + "true").status == "200 OK")
    #expect(server.readLevels.last == .serializable)
  }

  @Test func probesServeEtcdChecksWithoutToken() {
    var server = CodecTestServer()
    server.enableAuth(rules: [])
    server.cluster = Self.leaderless()
    #expect(server.sendRequest("GET /livez?verbose").body == "[+]serializable_read ok\nok\n")
    for path in ["livez/serializable_read", "readyz/data_corruption", "readyz/non_learner"] {
      #expect(server.sendRequest("GET /" + path) == ("200 OK", "ok\n"))
    }
    let read = server.sendRequest("GET /readyz/linearizable_read")
    #expect(read.status.hasPrefix("503") && read.body.hasPrefix("[-]linearizable_read failed: "))
    #expect(server.sendRequest("GET /readyz/other").status.hasPrefix("401"))
    #expect(server.sendRequest("GET /readyz?exclude=linearizable_read").status == "200 OK")
    server.run(.setAlarm(Alarm(.corrupt, member: 1), isActive: true))
    #expect(server.sendRequest("GET /readyz?exclude=linearizable_read").status.hasPrefix("503"))
  }

  @Test func exportsAllMetricFamilies() {
    var server = CodecTestServer()
    server.cluster = ClusterStatus(responder: NodeID(2), nodes: [ClusterStatus.example.nodes[1]])
    let text = server.sendRequest("GET /metrics").body
    #expect(text.split(separator: "\n").count { $0.hasPrefix("# TYPE") } == 51)
    #expect(text.contains("\nroost_fsync_duration_seconds_bucket{le=\"0.00025\"} 25\n"))
    #expect(text.contains("\nroost_fsync_duration_seconds_bucket{le=\"+Inf\"} 50\n"))
    #expect(text.contains("\nroost_fsync_duration_seconds_sum 0.01275\n"))
    #expect(text.contains("\nroost_member_lag_entries{member=\"1\"} 0\n"))
  }

  @Test func metricsAndReadinessExcludeVoterThatRespondsButCannotReplicate() {
    var leader = ClusterStatus.example.nodes[1]
    leader.members[2].fault = .notReplicating
    var server = CodecTestServer()
    server.cluster = ClusterStatus(responder: NodeID(2), nodes: [leader])
    let metrics = server.sendRequest("GET /metrics").body
    #expect(metrics.contains("\nroost_voters_available 2\n"))
    #expect(metrics.contains("\nroost_member_available{member=\"3\"} 0\n"))
    #expect(
      server.sendRequest("GET /readyz").body.contains("2 of 3 voters available; unavailable: 3")
    )
  }

  @Test func waitingNodeNamesItselfAndTheFix() {
    var node = NodeStatus()
    node.node = NodeID(3)
    node.role = .nonMember
    node[.fault] = UInt64(MemberFault.lostData.rawValue)
    var server = CodecTestServer()
    server.cluster = ClusterStatus(responder: node.node, nodes: [node])
    let metrics = server.sendRequest("GET /metrics").body
    #expect(metrics.contains("\nroost_member_awaiting_replacement{member=\"3\"} 1\n"))
    #expect(server.sendRequest("GET /readyz").body.contains("run kvctl member replace 3"))
  }

  private static let promtool = ["/usr/bin/promtool", "/usr/local/bin/promtool"].first {
    FileManager.default.isExecutableFile(atPath: $0)
  }

  private static var root: URL {
    let url = repositoryRoot
    return url
  }

  /// Runs `promtool` and returns its diagnostics, or an empty string if it finds no problems.
  private static func runPromtool(_ arguments: String..., input text: String = "") throws -> String
  {
    let result = try TestProcess.run(
      try #require(promtool),
      arguments,
      directory: root.path,
      input: text
    )
    return result.code == 0 && arguments[1] == "rules" ? "" : result.output + result.standardError
  }

  // Invariants: K2.
  @Test(.enabled(if: promtool != nil, "promtool is not installed"))
  func prometheusAcceptsMetricsAndAlerts() throws {
    var server = CodecTestServer()
    let metrics = server.sendRequest("GET /metrics").body
    #expect(try Self.runPromtool("check", "metrics", input: metrics) == "")
    #expect(try Self.runPromtool("check", "rules", "Docs/deploy/alerts.yml") == "")
    let alertTests = "Tests/System/operations/deploy/alerts_test.yml"
    #expect(try Self.runPromtool("test", "rules", alertTests) == "")
  }

  // Invariants: K2.
  @Test func alertsAndDashboardReferenceExistingMetrics() throws {
    var server = CodecTestServer()
    server.cluster = ClusterStatus(responder: NodeID(2), nodes: [ClusterStatus.example.nodes[1]])
    let metrics = server.sendRequest("GET /metrics").body
    for file in ["alerts.yml", "grafana.json"] {
      let url = Self.root.appendingPathComponent("Docs/deploy/" + file)
      let text = try String(contentsOf: url, encoding: .utf8)
      let names = Set(text.matches(of: /\b(roost|process)_[a-z_]+/).map { String($0.output.0) })
      #expect(names.count > 8)
      for name in names {
        #expect(metrics.contains("\n\(name)"), "\(file) references unknown metric \(name)")
      }
    }
  }
}

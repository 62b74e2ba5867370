import RoostBase
import RoostWire
import Foundation
import TestSupport
import Testing

/// What operators ask: is it alive, can it serve, what does it count.
@Suite struct HealthTests {
  private static func leaderless() -> ClusterStatus {
    var node = ClusterStatus.example.nodes[0]
    node.leader = .zero
    node.role = .candidate
    node.nanosecondsSinceContact = 4_200_000_000
    node.members[1].nanosecondsSinceContact = 4_300_000_000
    node.members[2].nanosecondsSinceContact = .max
    return ClusterStatus(asked: NodeID(1), nodes: [node])
  }

  @Test func aNodeThatCanReadIsReady() {
    var server = LoneServer()
    let ready = server.ask("GET /readyz")
    #expect(ready.status == "200 OK")
    #expect(ready.body == "ok leader: node 2, heard 40 ms ago\nok read: answered in 0.0 ms\n")
    #expect(server.ask("GET /health") == ("200 OK", "{\"health\":\"true\"}\n"))
  }

  // Invariants: K1.
  @Test func aNodeWithoutLeaderIsAliveAndNotReady() {
    var server = LoneServer()
    server.cluster = Self.leaderless()
    server.failure = .noQuorum
    let ready = server.ask("GET /readyz")
    #expect(ready.status == "503 Service Unavailable")
    #expect(ready.body.hasPrefix("failed leader: none heard for 4.2 s; no answer from 2 and 3\n"))
    #expect(server.ask("GET /livez").status == "200 OK")
    let health = server.ask("GET /health")
    #expect(health.status.hasPrefix("503") && health.body.hasPrefix("{\"health\":\"false\""))
  }

  // Invariants: K1.
  @Test func aProbeIsAnsweredBeforeItGivesUp() {
    var server = LoneServer()
    server.isSilent = true
    #expect(server.ask("GET /readyz").status == "")
    #expect(server.wait(.milliseconds(801)).hasPrefix("HTTP/1.1 503 "))
  }

  @Test func everyFamilyOfMetricsIsTold() {
    var server = LoneServer()
    server.cluster = ClusterStatus(asked: NodeID(2), nodes: [ClusterStatus.example.nodes[1]])
    let text = server.ask("GET /metrics").body
    #expect(text.split(separator: "\n").count { $0.hasPrefix("# TYPE") } == 35)
    #expect(text.contains("\nroost_disk_sync_seconds_bucket{le=\"0.00025\"} 25\n"))
    #expect(text.contains("\nroost_disk_sync_seconds_bucket{le=\"+Inf\"} 50\n"))
    #expect(text.contains("\nroost_disk_sync_seconds_sum 0.01275\n"))
    #expect(text.contains("\nroost_member_lag_entries{member=\"1\"} 0\n"))
  }

  @Test func metricsAndReadinessExcludeVoterThatRespondsButCannotReplicate() {
    var leader = ClusterStatus.example.nodes[1]
    leader.members[2].fault = .notReplicating
    var server = LoneServer()
    server.cluster = ClusterStatus(asked: NodeID(2), nodes: [leader])
    let metrics = server.ask("GET /metrics").body
    #expect(metrics.contains("\nroost_voters_heard 2\n"))
    #expect(metrics.contains("\nroost_member_available{member=\"3\"} 0\n"))
    #expect(server.ask("GET /readyz").body.contains("2 of 3 voters available; unavailable: 3"))
  }

  private static let promtool = ["/usr/bin/promtool", "/usr/local/bin/promtool"].first {
    FileManager.default.isExecutableFile(atPath: $0)
  }

  private static var root: URL {
    let url = repositoryRoot
    return url
  }

  /// Runs Prometheus' own checker and answers what it complains about.
  private static func complaint(_ arguments: String..., input text: String = "") throws -> String {
    let said = try Program.run(
      try #require(promtool),
      arguments,
      folder: root.path,
      input: text
    )
    return said.code == 0 && arguments[1] == "rules" ? "" : said.output + said.complaint
  }

  // Invariants: K2.
  @Test(.enabled(if: promtool != nil, "promtool is not installed"))
  func prometheusAcceptsMetricsAndAlerts() throws {
    var server = LoneServer()
    let metrics = server.ask("GET /metrics").body
    #expect(try Self.complaint("check", "metrics", input: metrics) == "")
    #expect(try Self.complaint("check", "rules", "Docs/deploy/alerts.yml") == "")
    #expect(try Self.complaint("test", "rules", "Docs/deploy/alerts-test.yml") == "")
  }

  // Invariants: K2.
  @Test func alertsAndDashboardNameMetricsThatExist() throws {
    var server = LoneServer()
    server.cluster = ClusterStatus(asked: NodeID(2), nodes: [ClusterStatus.example.nodes[1]])
    let metrics = server.ask("GET /metrics").body
    for file in ["alerts.yml", "grafana.json"] {
      let url = Self.root.appendingPathComponent("Docs/deploy/" + file)
      let text = try String(contentsOf: url, encoding: .utf8)
      let names = Set(text.matches(of: /\b(roost|process)_[a-z_]+/).map { String($0.output.0) })
      #expect(names.count > 8)
      for name in names {
        #expect(metrics.contains("\n\(name)"), "\(file) names \(name)")
      }
    }
  }
}

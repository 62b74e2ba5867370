import RoostBase
import RoostEtcd
import RoostHTTP
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests what operators' tools use: metrics, and the gateway's names and paths.
@Suite struct EtcdOperationsTests {
  private var server = CodecTestServer(routes: [.etcdGateway])

  @Test mutating func exportsMetricsOfStandardAlerts() {
    var status = ClusterStatus.example.nodes[0]
    status.members[1].link.failureCount = 3
    status.members[1].link.roundTrips.add(2_000_000)
    status[.quotaUsedBytes] = 10_000
    status[.quotaBytes] = 20_000
    status[.quotaReserveBytes] = 2500
    server.cluster = ClusterStatus(responder: status.node, nodes: [status])
    for body in [#"{"key":"aw=="}"#, #"{"key":"aw=="}"#, "{}"] {
      _ = server.sendRequest("POST /v3/kv/put", body: body)
    }
    let lines = server.sendRequest("GET /metrics").body.split(separator: "\n").map(String.init)
    let put = #"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#
    for line in [
      "etcd_server_has_leader 1", "etcd_server_leader_changes_seen_total 11",
      "etcd_server_proposals_failed_total 52", "etcd_mvcc_db_total_size_in_bytes 10000",
      "etcd_server_quota_backend_bytes 17500", "etcd_disk_wal_fsync_duration_seconds_count 50",
      #"etcd_network_peer_sent_failures_total{To="2"} 3"#,
      #"etcd_network_peer_round_trip_time_seconds_sum{To="2"} 0.002"#,
      "grpc_server_started_total{\(put)} 3", "grpc_server_handling_seconds_count{\(put)} 3",
      #"grpc_server_handled_total{grpc_code="OK",\#(put)} 2"#,
      #"grpc_server_handled_total{grpc_code="InvalidArgument",\#(put)} 1"#,
    ] {
      #expect(lines.contains(line), "\(line)")
    }
  }

  @Test(arguments: [
    ("POST /v3/maintenance/status", true), ("POST /v3beta/maintenance/status", true),
    ("GET /version", true), ("GET /metrics", true), ("GET /health", true), ("GET /readyz", true),
    ("GET /", false), ("GET /v1/status", false), ("GET /v1/keys/k", false),
  ])
  mutating func unconfiguredHostIsServedOnlyWithoutOrigin(request: String, isServed: Bool) {
    let head = "\(request) HTTP/1.1\nHost: etcd.default.svc:2379\n"
    #expect(server.send(head + "\n").hasPrefix(isServed ? "HTTP/1.1 200" : "HTTP/1.1 403"))
    for origin in ["http://etcd.default.svc:2379", "null", ""] {
      server.reconnect(routes: [.etcdGateway])
      #expect(server.send(head + "Origin: \(origin)\n\n").hasPrefix("HTTP/1.1 403"))
    }
  }

  @Test mutating func managementMethodsNameEquivalentCommand() {
    let response = server.sendRequest("POST /v3/cluster/member/add", body: "{}")
    #expect(response.status.hasPrefix("501") && response.body.contains("kvctl member add"))
    var block: [UInt8] = [0x83]
    block.append(header: ":path", "/etcdserverpb.Auth/AuthEnable".utf8)
    block.append(header: "content-type", "application/grpc".utf8)
    server.reconnect(codec: EtcdCodec())
    let request = HTTP2Client.frame(4) + HTTP2Client.frame(1, flags: 5, stream: 1, block)
    #expect(server.send(HTTP2Connection.preface + request).contains("use 'kvctl auth enable'"))
  }
}

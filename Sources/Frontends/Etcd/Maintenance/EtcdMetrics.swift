import RoostBase
import RoostCodec
import RoostReports
import RoostWire

extension NodeStatus {
  /// The database size that etcd's tools see, which is the data that counts toward the quota.
  ///
  /// It includes one page for an empty store, because `etcdctl` divides by it.
  var etcdDatabaseSize: UInt64 { max(self[.quotaUsedBytes], 4096) }

  /// The database size at which the writes of users other than admins fail, or 0 without a quota.
  var etcdQuota: UInt64 { self[.quotaBytes] - min(self[.quotaReserveBytes], self[.quotaBytes]) }
}

extension EtcdMethod {
  /// The method's index in ``CallStatistics/methods``.
  var statisticsIndex: Int { Self.allCases.firstIndex(of: self) ?? 0 }

  fileprivate var metricLabels: String {
    let names = rawValue.split(separator: "/")
    let type = isClientStreaming ? "bidi_stream" : isServerStreaming ? "server_stream" : "unary"
    return "grpc_method=\"\(names[1])\",grpc_service=\"\(names[0])\",grpc_type=\"\(type)\""
  }
}

extension CallStatistics {
  mutating func recordStart(ofMethodAt index: Int) {
    if methods.isEmpty { methods = EtcdMethod.allCases.map { _ in Method() } }
    methods[index].startedCount += 1
  }

  /// Records the end of a call whose start was recorded, with a `nil` code on success.
  mutating func recordEnd(ofMethodAt index: Int, _ code: EtcdError.Code?, nanoseconds: UInt64) {
    methods[index].handledCounts[Int(code?.rawValue ?? 0)] += 1
    methods[index].durations.add(nanoseconds)
  }
}

/// The metrics that etcd's standard alerts use, under etcd's names.
extension MetricsPage {
  private static let codeNames = [
    "OK", "Canceled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound", "AlreadyExists",
    "PermissionDenied", "ResourceExhausted", "FailedPrecondition", "Aborted", "OutOfRange",
    "Unimplemented", "Internal", "Unavailable", "DataLoss", "Unauthenticated",
  ]

  mutating func appendEtcdMetrics(_ statistics: CallStatistics) {
    appendServerMetrics()
    appendDatabaseMetrics()
    appendPeerMetrics()
    appendCallMetrics(statistics)
  }

  private mutating func append(_ name: String, _ kind: Kind, _ help: String, _ value: UInt64) {
    appendFamily(name, kind, help)
    appendSample(name, "\(value)")
  }

  private mutating func appendServerMetrics() {
    let last = status.lastIndex.rawValue
    let committed = status.committed.rawValue
    let metrics: [(name: String, kind: Kind, help: String, value: UInt64)] = [
      ("has_leader", .gauge, "1 if this node is in contact with a leader.", hasLeader ? 1 : 0),
      ("is_leader", .gauge, "1 if this node is the leader.", status.role == .leader ? 1 : 0),
      ("is_learner", .gauge, "1 if this node is a learner.", status.role == .learner ? 1 : 0),
      ("leader_changes_seen_total", .counter, "Leader changes observed.", status[.leaderChanges]),
      ("proposals_committed_total", .counter, "Committed log entries.", committed),
      ("proposals_applied_total", .counter, "Applied log entries.", status.applied.rawValue),
      ("proposals_pending", .gauge, "Uncommitted log entries.", last - min(last, committed)),
      (
        "proposals_failed_total", .counter, "Write attempts that found no leader or quorum.",
        status[.failedProposals]
      ),
    ]
    for (name, kind, help, value) in metrics { append("etcd_server_" + name, kind, help, value) }
    appendFamily("etcd_server_version", .gauge, "The etcd version reported to clients. Always 1.")
    appendSample("etcd_server_version", "server_version=\"\(EtcdMethod.serverVersion)\"", "1")
  }

  private mutating func appendDatabaseMetrics() {
    let help = "Data that counts toward the quota in bytes."
    append("etcd_mvcc_db_total_size_in_bytes", .gauge, help, status.etcdDatabaseSize)
    append("etcd_mvcc_db_total_size_in_use_in_bytes", .gauge, help, status.etcdDatabaseSize)
    if status[.quotaBytes] > 0 {
      let help = "Database size at which the quota is reached."
      append("etcd_server_quota_backend_bytes", .gauge, help, status.etcdQuota)
    }
    let histograms: [(name: String, help: String, operation: OperationKind)] = [
      ("etcd_disk_wal_fsync_duration_seconds", "Latency of log writes with fsync.", .diskSync),
      (
        "etcd_disk_backend_commit_duration_seconds",
        "Duration of the event loop iterations, which apply committed entries.", .turn
      ),
    ]
    for (name, help, operation) in histograms {
      guard let histogram = status.durations[operation] else { continue }
      appendFamily(name, .histogram, help)
      appendBuckets(name, "", of: histogram)
    }
  }

  private mutating func appendPeerMetrics() {
    let node = status.node
    let peers = status.members.filter { $0.id != node }.map {
      (labels: "To=\"\(String($0.id.rawValue, radix: 16))\"", link: $0.link)
    }
    guard !peers.isEmpty else { return }
    let failures = "etcd_network_peer_sent_failures_total"
    appendFamily(failures, .counter, "Failed connection attempts and lost connections.")
    for (labels, link) in peers { appendSample(failures, labels, "\(link.failureCount)") }
    let roundTrips = "etcd_network_peer_round_trip_time_seconds"
    appendFamily(roundTrips, .histogram, "Round-trip time of probes to the member.")
    for (labels, link) in peers { appendBuckets(roundTrips, labels, of: link.roundTrips) }
  }

  private mutating func appendCallMetrics(_ statistics: CallStatistics) {
    let prefix = "etcd_network_client_grpc_"
    let received = statistics.receivedByteCount
    let sent = statistics.sentByteCount
    append(prefix + "received_bytes_total", .counter, "Size of etcd requests.", received)
    append(prefix + "sent_bytes_total", .counter, "Size of etcd responses.", sent)
    let methods = EtcdMethod.allCases.enumerated().map { index, method in
      let counters =
        statistics.methods.isEmpty ? CallStatistics.Method() : statistics.methods[index]
      return (labels: method.metricLabels, counters: counters)
    }
    appendFamily("grpc_server_started_total", .counter, "Number of etcd calls started.")
    for (labels, counters) in methods {
      appendSample("grpc_server_started_total", labels, "\(counters.startedCount)")
    }
    appendFamily("grpc_server_handled_total", .counter, "Number of etcd calls completed.")
    for (labels, counters) in methods {
      for (code, count) in counters.handledCounts.enumerated() where code == 0 || count > 0 {
        let labels = "grpc_code=\"\(Self.codeNames[code])\",\(labels)"
        appendSample("grpc_server_handled_total", labels, "\(count)")
      }
    }
    appendFamily("grpc_server_handling_seconds", .histogram, "Duration of etcd calls.")
    for (index, (labels, counters)) in methods.enumerated()
    where index == 0 || counters.startedCount > 0 {
      appendBuckets("grpc_server_handling_seconds", labels, of: counters.durations)
    }
  }
}

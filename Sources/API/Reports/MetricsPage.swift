import RoostBase
package import RoostWire

/// The `/metrics` response, in version 0.0.4 of the Prometheus text format.
///
/// Units are seconds and bytes, and counter names end in `_total`. Labels never contain keys or
/// user names, which keeps cardinality bounded. Families with no data on this node are omitted.
package struct MetricsPage {
  package let status: NodeStatus
  package private(set) var text = ""
  /// The samples in ``text``, each with its labels in the same syntax.
  package private(set) var samples: [(name: String, labels: String, value: String, kind: Kind)] = []
  private var currentKind = Kind.gauge

  package init(_ status: NodeStatus) {
    self.status = status
    appendRaftMetrics()
    appendReadiness()
    appendMemberMetrics()
    appendRequestMetrics()
    appendStoreMetrics()
    appendQuotaMetrics()
    appendClientMetrics()
    appendDiskMetrics()
    appendProcessMetrics()
  }

  // MARK: Formatting

  package enum Kind: String { case gauge, counter, histogram }

  /// Appends the `HELP` and `TYPE` lines that start a metric family.
  package mutating func appendFamily(_ name: String, _ kind: Kind, _ help: String) {
    currentKind = kind
    text += "# HELP \(name) \(help)\n# TYPE \(name) \(kind.rawValue)\n"
  }

  package mutating func appendSample(_ name: String, _ value: String) {
    appendSample(name, "", value)
  }

  package mutating func appendSample(_ name: String, _ labels: String, _ value: String) {
    samples.append((name, labels, value, currentKind))
    text += labels.isEmpty ? "\(name) \(value)\n" : "\(name){\(labels)} \(value)\n"
  }

  /// Appends a family with one unlabeled sample, if the node reports `field`.
  private mutating func appendMetric(
    _ name: String,
    _ kind: Kind,
    _ help: String,
    _ field: StatusField,
    inNanoseconds: Bool = false
  ) {
    guard let value = status.fields[field.rawValue] else { return }
    appendFamily(name, kind, help)
    appendSample(name, inNanoseconds ? Decimal.seconds(value) : "\(value)")
  }

  /// Appends a family with one sample per label value, skipping fields that the node doesn't
  /// report.
  private mutating func appendLabeledMetric(
    _ name: String,
    _ kind: Kind,
    _ help: String,
    _ label: String,
    _ values: KeyValuePairs<String, StatusField>
  ) {
    let available = values.filter { status.fields[$0.value.rawValue] != nil }
    guard !available.isEmpty else { return }
    appendFamily(name, kind, help)
    for (value, field) in available {
      appendSample(name, "\(label)=\"\(value)\"", "\(status[field])")
    }
  }

  private mutating func appendHistogram(
    _ name: String,
    _ labels: String,
    _ operation: OperationKind
  ) {
    if let histogram = status.durations[operation] { appendBuckets(name, labels, of: histogram) }
  }

  package mutating func appendBuckets(
    _ name: String,
    _ labels: String,
    of histogram: DurationHistogram
  ) {
    let prefix = labels.isEmpty ? "" : labels + ","
    var cumulativeCount: UInt64 = 0
    for (index, count) in histogram.counts.enumerated() {
      cumulativeCount += count
      let upperBound =
        index < DurationHistogram.bucketBounds.count
        ? Decimal.seconds(DurationHistogram.bucketBounds[index]) : "+Inf"
      appendSample(name + "_bucket", "\(prefix)le=\"\(upperBound)\"", "\(cumulativeCount)")
    }
    appendSample(name + "_sum", labels, Decimal.seconds(histogram.sumNanoseconds))
    appendSample(name + "_count", labels, "\(cumulativeCount)")
  }

  // MARK: Metrics

  /// Whether the node is a leader or has recently heard from one.
  package var hasLeader: Bool {
    status.leader != .zero && status.nanosecondsSinceContact < 1_000_000_000
  }

  private mutating func appendReadiness() {
    let help = "1 for this node's state, which is ready or the reason that it can't serve."
    appendFamily("roost_readiness", .gauge, help)
    for code in ReadinessCode.allCases {
      let isCurrent = status[.readiness] == code.rawValue
      appendSample("roost_readiness", "state=\"\(code)\"", isCurrent ? "1" : "0")
    }
  }

  private mutating func appendRaftMetrics() {
    appendFamily("roost_info", .gauge, "Version, cluster ID, and node ID. Always 1.")
    appendSample(
      "roost_info",
      "version=\"\(status.version)\",cluster=\"\(status.cluster)\",node=\"\(status.node)\"",
      "1"
    )
    appendFamily("roost_is_leader", .gauge, "1 if this node is the leader, otherwise 0.")
    appendSample("roost_is_leader", status.role == .leader ? "1" : "0")
    appendFamily(
      "roost_has_leader",
      .gauge,
      "1 if this node is in contact with a leader or is a leader with quorum, otherwise 0."
    )
    appendSample("roost_has_leader", hasLeader ? "1" : "0")
    appendFamily("roost_term", .gauge, "Current Raft term.")
    appendSample("roost_term", "\(status.term)")
    appendMetric(
      "roost_leader_changes_total",
      .counter,
      "Number of leader changes observed by this node.",
      .leaderChanges
    )
    for (name, index, help) in [
      ("roost_log_last_index", status.lastIndex, "Index of the last log entry."),
      ("roost_log_commit_index", status.committed, "Index of the last committed log entry."),
      ("roost_log_applied_index", status.applied, "Index of the last applied log entry."),
    ] {
      appendFamily(name, .gauge, help)
      appendSample(name, "\(index)")
    }
    appendMetric(
      "roost_state_diverged",
      .gauge,
      "1 if this node's state has diverged from the leader's, otherwise 0.",
      .hasDiverged
    )
  }

  private mutating func appendReplacementMetrics() {
    var faults = status.role == .leader ? status.members.map { ($0.id, $0.fault) } : []
    if status.fault == .lostData { faults = [(status.node, .lostData)] }
    guard !faults.isEmpty else { return }
    let name = "roost_member_awaiting_replacement"
    appendFamily(
      name,
      .gauge,
      "1 if the member lost its data and is waiting to be replaced. Reported by it and the leader."
    )
    for (member, fault) in faults {
      appendSample(name, "member=\"\(member)\"", fault == .lostData ? "1" : "0")
    }
  }

  private mutating func appendMemberMetrics() {
    let voters = status.members.filter(\.isVoter)
    appendFamily("roost_voters", .gauge, "Number of voting members.")
    appendSample("roost_voters", "\(voters.count)")
    appendReplacementMetrics()
    guard status.role == .leader else { return }
    appendFamily(
      "roost_voters_available",
      .gauge,
      "Voters that can vote and replicate, including the leader. Reported by the leader."
    )
    appendSample("roost_voters_available", "\(voters.count(where: \.isAvailable))")
    appendFamily(
      "roost_member_available",
      .gauge,
      "1 if the member is replicating the log, otherwise 0. Reported by the leader."
    )
    for member in status.members {
      appendSample(
        "roost_member_available",
        "member=\"\(member.id)\"",
        member.isAvailable ? "1" : "0"
      )
    }
    let peers = status.members.filter { $0.id != status.node }
    guard !peers.isEmpty else { return }
    appendFamily(
      "roost_member_lag_entries",
      .gauge,
      "Replication lag of the member in log entries. Reported by the leader."
    )
    for member in peers {
      let last = status.lastIndex.rawValue
      let lag = last - min(last, member.matchIndex.rawValue)
      appendSample("roost_member_lag_entries", "member=\"\(member.id)\"", "\(lag)")
    }
  }

  private mutating func appendRequestMetrics() {
    if !status.durations.isEmpty {
      appendFamily(
        "roost_fsync_duration_seconds",
        .histogram,
        "Latency of log writes, including fsync."
      )
      appendHistogram("roost_fsync_duration_seconds", "", .diskSync)
      appendFamily(
        "roost_request_duration_seconds",
        .histogram,
        "Time from a request to its response, excluding failed and rejected requests."
      )
      appendHistogram("roost_request_duration_seconds", "kind=\"write\"", .write)
      appendHistogram("roost_request_duration_seconds", "kind=\"read\"", .read)
      appendHistogram("roost_request_duration_seconds", "kind=\"lock\"", .lock)
      appendFamily(
        "roost_event_loop_duration_seconds",
        .histogram,
        "Duration of each event loop iteration."
      )
      appendHistogram("roost_event_loop_duration_seconds", "", .turn)
    }
    appendLabeledMetric(
      "roost_requests_failed_total",
      .counter,
      "Number of requests that the cluster failed or rejected.",
      "reason",
      [
        "no_quorum": .failedNoQuorum, "leadership_lost": .failedLeadershipLost,
        "busy": .failedBusy, "no_space": .failedNoSpace, "denied": .failedDenied,
      ]
    )
  }

  private mutating func appendStoreMetrics() {
    appendFamily("roost_alarm", .gauge, "1 if an alarm of this type is active, otherwise 0.")
    for kind in Alarm.Kind.allCases {
      let isActive = status.alarms.contains { $0.kind == kind }
      appendSample("roost_alarm", "type=\"\(kind.name)\"", isActive ? "1" : "0")
    }
    appendMetric("roost_keys", .gauge, "Number of keys in the store.", .keys)
    appendMetric(
      "roost_state_bytes",
      .gauge,
      "Total size of keys and values in bytes.",
      .stateBytes
    )
    appendMetric(
      "roost_state_memory_bytes",
      .gauge,
      "Memory used by keys, values, and history in bytes.",
      .stateMemoryBytes
    )
    appendMetric("roost_sessions", .gauge, "Number of open sessions.", .sessions)
    appendLabeledMetric(
      "roost_locks",
      .gauge,
      "Number of granted and waiting lock requests.",
      "state",
      ["held": .heldLocks, "waiting": .waitingAcquires]
    )
  }

  private mutating func appendQuotaMetrics() {
    appendMetric(
      "roost_quota_bytes",
      .gauge,
      "Storage quota in bytes, or 0 if there is none yet.",
      .quotaBytes
    )
    appendMetric(
      "roost_quota_used_bytes",
      .gauge,
      "Data that counts toward the storage quota in bytes.",
      .quotaUsedBytes
    )
    appendMetric(
      "roost_quota_reserve_bytes",
      .gauge,
      "Part of the storage quota that only admins may use, in bytes.",
      .quotaReserveBytes
    )
    appendMetric(
      "roost_memory_limit_bytes",
      .gauge,
      "Memory available to the process.",
      .memoryLimitBytes
    )
    appendMetric(
      "roost_out_of_memory",
      .gauge,
      "1 if the process is so close to its memory limit that writes are rejected, otherwise 0.",
      .isOutOfMemory
    )
    appendMetric("roost_history_bytes", .gauge, "Size of the key history in bytes.", .historyBytes)
    appendMetric(
      "roost_history_limit_bytes",
      .gauge,
      "Current limit on the size of the key history in bytes.",
      .historyLimitBytes
    )
    guard let window = status.fields[StatusField.historyWindowMilliseconds.rawValue] else { return }
    appendFamily("roost_history_window_seconds", .gauge, "Age of the oldest retained change.")
    appendSample("roost_history_window_seconds", Decimal.seconds(window &* 1_000_000))
  }

  private mutating func appendClientMetrics() {
    appendMetric("roost_watches", .gauge, "Number of active watches on this node.", .watches)
    appendMetric("roost_watch_events_total", .counter, "Number of watch events sent.", .events)
    if status.fields[StatusField.connections.rawValue] != nil {
      appendFamily("roost_connections", .gauge, "Number of open connections.")
      let clientCount = status[.clientConnections]
      appendSample("roost_connections", "type=\"client\"", "\(clientCount)")
      let peerCount = status[.connections] - min(clientCount, status[.connections])
      appendSample("roost_connections", "type=\"peer\"", "\(peerCount)")
    }
    appendLabeledMetric(
      "roost_connections_rejected_total",
      .counter,
      "Number of connections rejected or closed because of a limit or protocol error.",
      "reason",
      [
        "connection_limit": .rejectedAtConnectionLimit, "invalid_handshake": .rejectedHandshakes,
        "timeout": .timedOutConnections, "protocol_error": .protocolErrors,
        "frame_too_large": .oversizedFrames, "slow_reader": .slowReaders,
      ]
    )
    appendMetric(
      "roost_unaccounted_memory_evictions_total",
      .counter,
      "Number of times that a user's clients were disconnected to free unaccounted memory.",
      .unaccountedMemoryEvictions
    )
  }

  private mutating func appendDiskMetrics() {
    appendMetric("roost_disk_free_bytes", .gauge, "Free space on the data volume.", .diskFreeBytes)
    appendLabeledMetric(
      "roost_disk_used_bytes",
      .gauge,
      "Disk space used by the log and snapshots in bytes.",
      "type",
      ["log": .logBytes, "snapshot": .snapshotFileBytes]
    )
    appendMetric(
      "roost_scrubbed_bytes_total",
      .counter,
      "Number of bytes read in the background to find corruption.",
      .scrubbedBytes
    )
    appendMetric(
      "roost_corrupt_files",
      .gauge,
      "Number of corrupt or missing files that are waiting for repair.",
      .corruptFiles
    )
    appendMetric(
      "roost_repaired_files_total",
      .counter,
      "Number of corrupt or missing files that have been repaired.",
      .repairedFiles
    )
    appendMetric(
      "roost_last_snapshot_timestamp_seconds",
      .gauge,
      "Unix time of the latest snapshot.",
      .snapshotTime
    )
    appendMetric(
      "roost_certificate_expiry_timestamp_seconds",
      .gauge,
      "Earliest expiration of any certificate in use, as Unix time.",
      .certificateExpiry
    )
    appendMetric(
      "roost_certificate_reload_failed",
      .gauge,
      "1 if the TLS files are invalid and the previous ones are still in use, otherwise 0.",
      .certificateFault
    )
  }

  private mutating func appendProcessMetrics() {
    appendMetric(
      "process_cpu_seconds_total",
      .counter,
      "Total CPU time in seconds.",
      .cpuNanoseconds,
      inNanoseconds: true
    )
    appendMetric("process_resident_memory_bytes", .gauge, "Resident memory size.", .residentBytes)
    appendMetric("process_open_fds", .gauge, "Number of open file descriptors.", .openFiles)
    appendMetric(
      "process_max_fds",
      .gauge,
      "Maximum number of open file descriptors.",
      .openFileLimit
    )
    appendMetric(
      "process_start_time_seconds",
      .gauge,
      "Unix time when the process started.",
      .startTime
    )
  }
}

import RoostBase
import RoostWire

/// What Prometheus reads, in its text format 0.0.4.
///
/// Seconds and bytes; counters end in `_total`. No key and no user is in a label, so the number of series is bounded. A
/// family that this node can't tell anything about is left out.
struct MetricsPage {
  private let status: NodeStatus
  private(set) var text = ""

  init(_ status: NodeStatus) {
    self.status = status
    describeConsensus()
    describeMembers()
    describeWork()
    describeStore()
    describeClients()
    describeDisk()
    describeProcess()
  }

  static func exchange() -> any HTTPExchange {
    StatusExchange(ofNode: { status in
      var response = HTTPResponse(
        type: "text/plain; version=0.0.4; charset=utf-8",
        body: Array(MetricsPage(status).text.utf8)
      )
      response.fields.append(HTTPResponse.Field("Cache-Control", "no-store"))
      return response
    })
  }

  // MARK: Families

  private enum Kind: String { case gauge, counter, histogram }

  /// Opens a family; its samples follow.
  private mutating func family(_ name: String, _ kind: Kind, _ help: String) {
    text += "# HELP \(name) \(help)\n# TYPE \(name) \(kind.rawValue)\n"
  }

  private mutating func sample(_ name: String, _ value: String) { text += "\(name) \(value)\n" }

  private mutating func sample(_ name: String, _ labels: String, _ value: String) {
    text += labels.isEmpty ? "\(name) \(value)\n" : "\(name){\(labels)} \(value)\n"
  }

  /// A family of one number, if the node tells it.
  private mutating func single(
    _ name: String,
    _ kind: Kind,
    _ help: String,
    _ field: StatusField,
    inNanoseconds: Bool = false
  ) {
    guard let value = status.fields[field.rawValue] else { return }
    family(name, kind, help)
    sample(name, inNanoseconds ? Decimal.seconds(value) : "\(value)")
  }

  /// A family with a number for each value of a label, as far as the node tells them.
  private mutating func labeled(
    _ name: String,
    _ kind: Kind,
    _ help: String,
    _ label: String,
    _ values: KeyValuePairs<String, StatusField>
  ) {
    let told = values.filter { status.fields[$0.value.rawValue] != nil }
    guard !told.isEmpty else { return }
    family(name, kind, help)
    for (value, field) in told { sample(name, "\(label)=\"\(value)\"", "\(status[field])") }
  }

  private mutating func histogram(_ name: String, _ labels: String, _ work: OperationKind) {
    guard let histogram = status.durations[work] else { return }
    let prefix = labels.isEmpty ? "" : labels + ","
    var sum: UInt64 = 0
    for (place, count) in histogram.counts.enumerated() {
      sum += count
      let border =
        place < DurationHistogram.bucketBounds.count
        ? Decimal.seconds(DurationHistogram.bucketBounds[place]) : "+Inf"
      sample(name + "_bucket", "\(prefix)le=\"\(border)\"", "\(sum)")
    }
    sample(name + "_sum", labels, Decimal.seconds(histogram.sumNanoseconds))
    sample(name + "_count", labels, "\(sum)")
  }

  // MARK: What is told

  private mutating func describeConsensus() {
    family("roost_info", .gauge, "Always 1; what runs here.")
    sample(
      "roost_info",
      "version=\"\(Program.version)\",cluster=\"\(status.cluster)\",node=\"\(status.node)\"",
      "1"
    )
    family("roost_is_leader", .gauge, "1 on the node that leads.")
    sample("roost_is_leader", status.role == .leader ? "1" : "0")
    family(
      "roost_has_leader",
      .gauge,
      "1 while this node hears a leader, or leads with a quorum."
    )
    let hasLeader = status.leader != .zero && status.nanosecondsSinceContact < 1_000_000_000
    sample("roost_has_leader", hasLeader ? "1" : "0")
    family("roost_term", .gauge, "The term of the newest election.")
    sample("roost_term", "\(status.term)")
    single(
      "roost_leader_changes_total",
      .counter,
      "Leaders that this node has seen.",
      .leaderChanges
    )
    family(
      "roost_log_index",
      .gauge,
      "The end of the log, and how far it is committed and applied."
    )
    sample("roost_log_index", "at=\"last\"", "\(status.lastIndex)")
    sample("roost_log_index", "at=\"committed\"", "\(status.committed)")
    sample("roost_log_index", "at=\"applied\"", "\(status.applied)")
    single(
      "roost_state_differs",
      .gauge,
      "1 if this node's state is not the leader's at the same entry.",
      .hasDiverged
    )
  }

  private mutating func describeMembers() {
    let voters = status.members.filter(\.isVoter)
    family("roost_voters", .gauge, "Members that vote.")
    sample("roost_voters", "\(voters.count)")
    guard status.role == .leader else { return }
    family(
      "roost_voters_heard",
      .gauge,
      "Voters that can vote and replicate, including the leader. Reported by the leader."
    )
    sample("roost_voters_heard", "\(voters.count(where: \.isAvailable))")
    family(
      "roost_member_available",
      .gauge,
      "1 if the member is replicating the log, otherwise 0. Reported by the leader."
    )
    for member in status.members {
      sample("roost_member_available", "member=\"\(member.id)\"", member.isAvailable ? "1" : "0")
    }
    let others = status.members.filter { $0.id != status.node }
    guard !others.isEmpty else { return }
    family(
      "roost_member_lag_entries",
      .gauge,
      "How far a member is behind the leader's log. Told by the leader."
    )
    for member in others {
      let last = status.lastIndex.rawValue
      let lag = last - min(last, member.matched.rawValue)
      sample("roost_member_lag_entries", "member=\"\(member.id)\"", "\(lag)")
    }
  }

  private mutating func describeWork() {
    if !status.durations.isEmpty {
      family(
        "roost_disk_sync_seconds",
        .histogram,
        "From a write of the log until it is on the disk."
      )
      histogram("roost_disk_sync_seconds", "", .diskSync)
      family(
        "roost_request_seconds",
        .histogram,
        "From the arrival of a request until its answer leaves."
      )
      histogram("roost_request_seconds", "kind=\"write\"", .write)
      histogram("roost_request_seconds", "kind=\"read\"", .read)
      histogram("roost_request_seconds", "kind=\"lock\"", .lock)
      family(
        "roost_turn_seconds",
        .histogram,
        "Time of one turn of the loop: nothing else happens meanwhile."
      )
      histogram("roost_turn_seconds", "", .turn)
    }
    labeled(
      "roost_requests_failed_total",
      .counter,
      "Requests answered with a failure that is not the asker's.",
      "reason",
      [
        "no_quorum": .failedNoQuorum, "leadership_lost": .failedLeadershipLost,
        "busy": .failedBusy, "no_space": .failedNoSpace,
      ]
    )
  }

  private mutating func describeStore() {
    single("roost_keys", .gauge, "Keys in the store.", .keys)
    single("roost_state_bytes", .gauge, "Bytes of keys and values.", .stateBytes)
    single(
      "roost_state_memory_bytes",
      .gauge,
      "Memory that keys, values and their history take.",
      .stateMemoryBytes
    )
    single(
      "roost_state_file_bytes",
      .gauge,
      "Bytes of values that lie in files and not in memory.",
      .storedValueBytes
    )
    single("roost_sessions", .gauge, "Open sessions.", .sessions)
    labeled(
      "roost_locks",
      .gauge,
      "Requests that hold locks, and requests that wait for one.",
      "state",
      ["held": .heldLocks, "waiting": .waitingAcquires]
    )
  }

  private mutating func describeClients() {
    single("roost_watches", .gauge, "Watches of this node's clients.", .watches)
    single("roost_watch_events_total", .counter, "Events told to watches.", .events)
    if status.fields[StatusField.connections.rawValue] != nil {
      family("roost_connections", .gauge, "Connections now.")
      let clients = status[.clientConnections]
      sample("roost_connections", "from=\"client\"", "\(clients)")
      let others = status[.connections] - min(clients, status[.connections])
      sample("roost_connections", "from=\"member\"", "\(others)")
    }
    labeled(
      "roost_connections_refused_total",
      .counter,
      "Connections refused or ended by a limit.",
      "reason",
      [
        "too_many": .refusedBusy, "bad_hello": .refusedHellos, "no_hello": .silent,
        "malformed": .malformed, "oversized": .oversized, "slow": .slow,
      ]
    )
  }

  private mutating func describeDisk() {
    single("roost_disk_free_bytes", .gauge, "Free space where the log lies.", .diskFreeBytes)
    labeled(
      "roost_data_bytes",
      .gauge,
      "Bytes on the disk.",
      "of",
      ["log": .logBytes, "snapshots": .snapshotFileBytes]
    )
    single(
      "roost_snapshot_time_seconds",
      .gauge,
      "When the newest snapshot was written.",
      .snapshotTime
    )
    single(
      "roost_backup_time_seconds",
      .gauge,
      "When a backup was last taken from this cluster; 0: never.",
      .backupTime
    )
    labeled(
      "roost_certificate_expiry_seconds",
      .gauge,
      "When the first certificate in use ends.",
      "of",
      ["node": .certificateExpiry]
    )
  }

  private mutating func describeProcess() {
    single(
      "process_cpu_seconds_total",
      .counter,
      "Processor time.",
      .processorNanoseconds,
      inNanoseconds: true
    )
    single("process_resident_memory_bytes", .gauge, "Memory.", .residentBytes)
    single("process_open_fds", .gauge, "Open files.", .openFiles)
    single("process_max_fds", .gauge, "Open files at most.", .openFileLimit)
    single("process_start_time_seconds", .gauge, "Start of the process.", .startTime)
  }
}

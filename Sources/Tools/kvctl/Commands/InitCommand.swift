import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// Implements `kvctl init`.
enum InitCommand {
  static let command = CLICommand(
    "init",
    summary: "Create a cluster on empty nodes, or restore a backup",
    help: """
      Creates a cluster from nodes that are waiting with empty data directories. Its
      members are the nodes' configured peers and any other endpoints. With TLS,
      authentication is on from the start, and the only user is admin.

      Requires the admin certificate or a node's admin socket, unless the nodes are on
      loopback without TLS. Exits with 4 if a node has data, or with 5 if one is still
      unreachable after --timeout (default: 10s). It is safe to repeat.

      A restore keeps the backup's users and authentication setting. If that is off,
      nodes with TLS need 'tls-clients = require'.
      """,
    options: [
      Option("restore", .text("FILE"), help: "Start from a backup or an etcd snapshot"),
      Option("salvage", help: "Keep the readable parts of a damaged backup"),
      Option(
        "bump-revision",
        .integer(1...InitRequest.maxRevisionBump),
        help: "Add this to the revision instead of using the clock or keeping etcd's"
      ),
    ],
    .remote(run)
  )

  private static func run(_ arguments: inout Arguments, _ original: Target) async throws -> Report {
    let path = try arguments.value(of: "restore")
    if path == nil, let option = ["salvage", "bump-revision"].first(where: { arguments.has($0) }) {
      throw UsageError("--\(option) requires --restore")
    }
    var request = InitRequest()
    request.salvages = arguments.flag("salvage")
    request.revisionBump = try arguments.number(of: "bump-revision") ?? 0
    if let path { request.backupByteCount = try size(ofBackup: path) }
    let timeout = original.configuration.failsFast ? .seconds(10) : original.configuration.timeout
    // A token would replace the certificate, and an empty cluster knows no tokens.
    let target = original.with {
      $0.tokenFile = nil
      $0.failsFast = true
    }
    let cluster = try ClusterClient(target.configuration)
    var creation = ClusterCreation(cluster, request, backupPath: path, timeout: timeout)
    try await creation.run()
    var report = Report(
      .members(("identity", .string("\(creation.identity)"))),
      "\(path == nil ? "Created" : "Restored") the cluster, with identity \(creation.identity)."
    )
    report.warnings = creation.warnings
    return report
  }

  private static func size(ofBackup path: String) throws(UsageError) -> UInt64 {
    guard Directory.isRegularFileOrMissing(at: path) else {
      throw UsageError("\(path) is not a regular file", hint: "kvd --restore reads a directory")
    }
    let byteCount: Int
    do throws(SystemError) {
      byteCount = try ClusterCreation.open(path).byteCount()
    } catch {
      throw UsageError("cannot read \(path): \(error.reason)")
    }
    guard byteCount > 0 else { throw UsageError("\(path) is empty") }
    return UInt64(byteCount)
  }
}

/// The client's side of creating a cluster, which repeats an `InitRequest` until it exists.
private struct ClusterCreation {
  private static let pollInterval = Duration.milliseconds(50)
  /// The time for which an empty endpoint may get no data, for example while the founder loads it.
  private static let transferTimeout = Duration.seconds(60)
  /// The size of a part that takes about half a second on a link of 1 Mbit/s.
  private static let minPartSize = 64 << 10

  private let cluster: ClusterClient
  private let backupPath: String?
  private let timeout: Duration
  private var request: InitRequest
  /// The time at which to give up if there is no progress.
  private var deadline: ContinuousClock.Instant
  private var partSize = minPartSize
  private var lastNote = ""
  private(set) var warnings: [String] = []
  /// The address of each endpoint.
  private var addresses: [String] = []

  init(_ cluster: ClusterClient, _ request: InitRequest, backupPath: String?, timeout: Duration) {
    self.cluster = cluster
    self.request = request
    self.backupPath = backupPath
    self.timeout = timeout
    deadline = .now + timeout
  }

  var identity: ClusterIdentity { request.identity }

  static func open(_ path: String) throws(SystemError) -> File {
    let (directory, name) = Directory.split(path)
    return try Directory(at: directory).open(name, for: .reading)
  }

  mutating func run() async throws {
    try await create(through: try await findEmptyNodes())
    try await waitUntilServing()
  }

  /// Lists every endpoint as a member, and returns the endpoint with the lowest ID.
  private mutating func findEmptyNodes() async throws -> Int {
    while true {
      let responses = await cluster.memberReports()
      let reports = responses.map(\.report)
      let nodes = reports.compactMap { report in report.status.map { (report.address, $0) } }
      if let (address, node) = nodes.first(where: { !$0.1.members.isEmpty }) {
        throw refusal("node \(node.id) at \(address) already has data")
      }
      // Only a node that has users denies its status.
      if let report = responses.first(where: { $0.denial != nil })?.report {
        throw refusal("the node at \(report.address) already has data")
      }
      if let report = reports.first(where: { $0.status == nil }) {
        let reachable = nodes.map(\.0).joined(separator: ",")
        try await pause(
          because: "cannot reach \(report.address): \(report.failure ?? "")",
          hint: nodes.isEmpty
            ? nil
            : """
            start kvd there; every node in the 'peers' setting must be running. If that host \
            isn't among the peers and is gone, pass --endpoints \(reachable)
            """
        )
        continue
      }
      addresses = reports.map(\.address)
      // Members can't connect to an admin socket.
      for (address, node) in nodes.prefix(InitRequest.maxMemberCount)
      where !address.hasSuffix("admin.socket")
        && address.utf8.count <= MemberUpdate.maxAddressLength
      {
        request.members[NodeID(node.id.rawValue)] = address
      }
      return nodes.indices.min { nodes[$0].1.id < nodes[$1].1.id } ?? 0
    }
  }

  private mutating func create(through endpoint: Int) async throws {
    var progress = ProgressMeter(activity: "sending")
    defer { progress.clear() }
    var isCreating = false
    while true {
      let start = ContinuousClock.now
      guard let reply = try await send(to: endpoint, isCreating: isCreating) else { return }
      if !request.part.isEmpty { adaptPartSize(to: .now - start) }
      request.part = []
      if reply.stage == .exists, reply.identity == identity, identity != .zero { return }
      if reply.stage == .exists || reply.stage == .refused { throw refusal(reply.text) }
      if reply.identity != .zero { request.identity = reply.identity }
      if reply.stage == .creating { isCreating = true }
      guard reply.stage != .blocked else {
        try await pause(because: reply.text)
        continue
      }
      deadline = .now + timeout
      if reply.stage == .receiving, let backupPath {
        progress.show(Int(clamping: reply.offset), of: Int(request.backupByteCount))
        try readPart(of: backupPath, at: reply.offset)
      } else {
        progress.clear()
        note(reply.text)
        try await Task.sleep(for: Self.pollInterval)
      }
    }
  }

  /// Returns the next reply, or `nil` if the new cluster's users exclude this client.
  private mutating func send(to endpoint: Int, isCreating: Bool) async throws -> InitReply? {
    while true {
      do {
        return try await cluster.send(request, at: endpoint)
      } catch let error as RoostError where error.code == .permissionDenied {
        guard !isCreating else { return nil }
        throw error
      } catch let error as RoostError {
        if request.part.count > Self.minPartSize {
          // The link may have slowed down.
          partSize = Self.minPartSize
          request.part.removeLast(request.part.count - partSize)
          deadline = .now + timeout
        }
        // Among other causes, restored users can't be checked until the cluster has a leader.
        let address = addresses[endpoint]
        let outcome =
          identity == .zero ? nil : "the cluster may have been created; run kvctl init again"
        try await pause(because: "\(address): \(error)", outcome: outcome)
      }
    }
  }

  /// Makes the parts as large as the slowest link on their way can deliver well within the timeout.
  private mutating func adaptPartSize(to duration: Duration) {
    let size = duration < .milliseconds(750) ? partSize * 2 : partSize / 2
    partSize = min(max(size, Self.minPartSize), InitRequest.maxPartSize)
  }

  private mutating func readPart(of path: String, at offset: UInt64) throws {
    let remaining = request.backupByteCount - min(offset, request.backupByteCount)
    let byteCount = min(Int(remaining), partSize)
    request.offset = offset
    request.part = try Self.open(path).read(at: Int(clamping: offset), byteCount: byteCount)
    guard request.part.count == byteCount, byteCount > 0 else {
      throw refusal("\(path) changed while it was being sent", ExitCode.failed)
    }
  }

  /// Waits until every member has the initial state, for as long as any is still receiving it.
  private mutating func waitUntilServing() async throws {
    deadline = .now + timeout
    // The members' statuses may never all arrive at once.
    var loaded: Set<NodeID> = []
    var received: (byteCount: UInt64, at: ContinuousClock.Instant) = (0, .now)
    while true {
      let response = await cluster.status()
      guard let status = response.status else {
        let error = RoostError.unreachable(response.failures)
        guard error.code != .permissionDenied else {
          return warnings.append(
            "the backup's users don't let this client read the cluster's status"
          )
        }
        try await pause(because: "\(error)", outcome: Self.createdOutcome)
        continue
      }
      // A node reports no state hash while it loads the state.
      loaded.formUnion(status.nodesWithStateHash.filter { $0.applied > .zero }.map(\.node))
      let pending = status.members.filter { !loaded.contains($0.id) }
      guard status.leaderID == nil || !pending.isEmpty else { return }
      let byteCount = status.nodes.reduce(0) { $0 &+ $1[.snapshotBytes] }
      if byteCount != received.byteCount { received = (byteCount, .now) }
      let isStalled = status.members.isEmpty && .now > received.at + Self.transferTimeout
      if !isStalled, Self.isTransferring(to: pending, in: status) {
        deadline = .now + timeout
        noteProgress(of: pending, in: status)
      }
      try await pause(because: Diagnosis(status).summary, outcome: Self.createdOutcome)
    }
  }

  private static let createdOutcome = "the cluster was created; run kvctl doctor"

  /// Returns whether the members that lack the state can be expected to get it.
  private static func isTransferring(to pending: [MemberSummary], in status: ClusterStatus) -> Bool
  {
    // A node learns the membership only from the state, and can't ask the others until then.
    guard !status.members.isEmpty else {
      return status.nodes.allSatisfy { node in
        let hearsFounder = node.initialPeers.first?.isReachable == true
        return node.fault == nil && (node.leader != .zero || hearsFounder)
      }
    }
    let isLoading = status.leaderID != nil || status.nodes.contains { $0.committed > $0.applied }
    let isHealthy = pending.allSatisfy { member in
      if let fault = status.fault(of: member) { return fault == .lagging }
      // If the leader sees a member as current, its status isn't waiting behind the state.
      return status[member.id] != nil || status.leader == nil
    }
    return isLoading && isHealthy && !pending.isEmpty
  }

  private mutating func noteProgress(of pending: [MemberSummary], in status: ClusterStatus) {
    let ids =
      status.members.isEmpty
      ? status.nodes.map(\.node) : pending.filter { !status.isLate($0) }.map(\.id)
    guard backupPath != nil, !ids.isEmpty else { return }
    let names = HumanFormat.list(ids.map { "\($0)" })
    note("waiting for \(ids.count == 1 ? "node" : "nodes") \(names) to load the data")
  }

  private func refusal(_ reason: String, _ exitCode: Int32 = ExitCode.checkFailed) -> Diagnostic {
    Diagnostic(reason, exitCode, details: ["nothing was changed"])
  }

  /// Waits briefly, or throws if there has been no progress for the whole timeout.
  private func pause(
    because reason: String,
    outcome: String? = nil,
    hint: String? = nil
  ) async throws {
    guard ContinuousClock.now >= deadline else {
      return try await Task.sleep(for: Self.pollInterval)
    }
    guard let outcome else {
      throw Diagnostic(reason, ExitCode.unreachable, details: ["nothing was changed"], hint: hint)
    }
    throw Diagnostic(reason, ExitCode.unknownOutcome, details: [outcome])
  }

  private mutating func note(_ text: String) {
    guard text != lastNote, !text.isEmpty else { return }
    lastNote = text
    Output.note(text)
  }
}

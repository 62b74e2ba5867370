import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// Performs a membership change and waits for it to complete.
struct MemberChange {
  /// The time that the leader has to find a node that is waiting to be replaced.
  private static let detectionTimeout = Duration.seconds(10)
  /// The time after which the status, which nodes cache, no longer shows a stopped node as healthy.
  private static let statusDelay = Duration.milliseconds(500)

  let target: Target
  private let cluster: ClusterClient
  private var deadline: ClientClock.Instant
  /// The time to keep waiting after a node's latest progress, or `nil` if the deadline is fixed.
  private let stallTimeout: Duration?
  /// The status before the change.
  private let status: ClusterStatus

  init(in target: Target, within timeout: Duration, extendsOnProgress: Bool = false) async throws {
    self.target = target
    stallTimeout = extendsOnProgress ? timeout : nil
    cluster = try ClusterClient(target.configuration)
    deadline = cluster.clock.now.advanced(by: timeout)
    status = try await target.requireStatus(of: cluster)
  }

  /// The time that remains for all steps of the change.
  private var timeout: Duration { max(cluster.clock.now.duration(to: deadline), .zero) }

  /// Asks for confirmation, and returns the change with the time that it had left before.
  func confirmed(_ arguments: inout Arguments, _ question: String) throws -> MemberChange {
    let remaining = timeout
    try arguments.confirm(question)
    var change = self
    change.deadline = cluster.clock.now.advanced(by: remaining)
    return change
  }

  /// The members before the change.
  var members: [MemberSummary] { status.members }

  func member(_ id: MemberID) throws -> MemberSummary {
    guard let member = members.first(where: { $0.id.rawValue == id.rawValue }) else {
      throw Diagnostic.notFound("member \(id) not found")
    }
    return member
  }

  func nextMember(_ arguments: inout Arguments) throws -> MemberSummary {
    try member(MemberID(arguments.nextNumber("MEMBER")))
  }

  // MARK: Failures

  /// Throws unless a majority of the voters is reachable, both with and without `member`.
  ///
  /// The leader takes a while to notice a failure. Until then, it would accept a change that blocks
  /// writes and takes effect whenever the missing voters return.
  func requireQuorum(without member: MemberSummary) async throws {
    guard member.isVoter else { return }
    while true {
      try await Task.sleep(for: Self.statusDelay)
      let status = try await target.requireStatus(of: cluster)
      let absences: [MemberFault] = [.unreachable, .lostData, .replacedData, .otherCluster]
      let missing = status.faultyVoters.filter { absences.contains($0.fault) }.map(\.id)
      if let refusal = refusal(toLose: member, lacking: missing, status) { throw refusal }
      // A voter whose status is late may have just failed. Wait if that would matter.
      let late = members.filter(\.isVoter).map(\.id).filter {
        !missing.contains($0) && !status.isConfirmed($0)
      }
      if refusal(toLose: member, lacking: missing + late, status) == nil { return }
      guard timeout == .zero else { continue }
      throw Diagnostic(
        "timed out checking that the other voters are available; nothing was changed",
        ExitCode.checkFailed,
        code: Problem.Code.partialView.rawValue,
        details: [HumanFormat.lateStatuses(of: late)],
        hint: "pass the leader or all members in --endpoints"
      )
    }
  }

  /// Returns an error if the `missing` voters leave no quorum, either with or without `member`.
  private func refusal(
    toLose member: MemberSummary,
    lacking missing: [NodeID],
    _ status: ClusterStatus
  ) -> (any Error)? {
    let voters = members.filter(\.isVoter).map(\.id)
    guard 2 * missing.count < voters.count else { return Self.noQuorum(status) }
    let remaining = voters.filter { $0 != member.id }
    let lost = remaining.filter(missing.contains)
    guard !lost.isEmpty, 2 * lost.count >= remaining.count else { return nil }
    return Diagnostic(
      """
      without node \(member.id), only \(remaining.count - lost.count) of \(remaining.count) voters \
      would be available; nothing was changed
      """,
      ExitCode.checkFailed,
      code: ErrorCode.wouldLoseQuorum.name,
      details: ["\(HumanFormat.subject(lost)) unavailable."],
      hint: target.hint("doctor")
    )
  }

  private static func noQuorum(_ status: ClusterStatus) -> RoostError {
    let diagnosis = Diagnosis(status)
    let message = "a membership change requires a quorum. \(diagnosis.summary) \(diagnosis.impact)"
    return RoostError(.noQuorum, message)
  }

  /// Describes a failure of the change, using the cluster's status after it.
  func diagnostic(for error: RoostError) async -> Diagnostic {
    let current = await cluster.status(within: .seconds(2)).status
    guard !Self.mayHaveChanged(despite: error, from: members, to: current?.members) else {
      let waits = (current?.pendingVoters ?? []).map { "waiting for node \($0) to catch up" }
      var diagnostic = target.diagnostic(
        for: error,
        partialOutcome: waits + ["the change may have taken effect, or may do so later"]
      )
      diagnostic.exitCode = ExitCode.unknownOutcome
      diagnostic.hint = target.hint("member list")
      return diagnostic
    }
    if error.code == .timedOut, let current, current.leaderID == nil {
      return target.diagnostic(for: Self.noQuorum(current))
    }
    var diagnostic = target.diagnostic(for: error)
    if error.code == .membershipRefused { diagnostic.exitCode = ExitCode.checkFailed }
    return diagnostic
  }

  /// Returns whether an attempt may have taken effect, given the members before and after it.
  ///
  /// A rejection applies only to the last attempt, but the client retries after a leader change.
  /// The leader reports a version mismatch only for a change that it has already proposed.
  static func mayHaveChanged(
    despite error: RoostError,
    from old: [MemberSummary],
    to new: [MemberSummary]?
  ) -> Bool {
    if error.mayHaveHappened || error.number == ErrorCode.membershipVersionMismatch.rawValue {
      return true
    }
    guard let new else { return error.number != nil }
    return !old.elementsEqual(new) {
      ($0.id, $0.targetRole, $0.incarnation, $0.address, $0.priority)
        == ($1.id, $1.targetRole, $1.incarnation, $1.address, $1.priority)
    }
  }

  // MARK: Changes

  /// Changes a member's role or priority, and confirms it with a sentence that ends in `result`.
  func update(
    _ member: MemberSummary,
    to role: MembershipRole? = nil,
    priority: UInt8? = nil,
    _ result: String
  ) async throws -> Report {
    let id = MemberID(member.id.rawValue)
    try await apply([MembershipUpdate(id, role ?? member.futureRole, priority: priority)], [id])
    return Report(members: [id], "Node \(id) \(result).")
  }

  func move(_ member: MemberSummary, to address: String) async throws -> Report {
    let node = try await joinableNode(at: address)
    guard node.id.rawValue == member.id.rawValue else {
      throw RoostError(.invalid, "expected node \(member.id) at \(address), found node \(node.id)")
    }
    try await apply([node.update(to: member.futureRole, at: address)], [node.id])
    return Report(members: [node.id], "Node \(node.id) has moved to \(address).")
  }

  /// Adds nodes in a single membership change.
  func add(_ addresses: [String], as role: MembershipRole) async throws -> Report {
    var ids: [MemberID] = []
    var updates: [MembershipUpdate] = []
    for case .name(let name)? in addresses.map(Destination.init) { Resolver.shared.prefetch(name) }
    for address in addresses {
      let node = try await joinableNode(at: address)
      if let old = try? member(node.id), old.incarnation != node.incarnation, node.members.isEmpty {
        throw Diagnostic(
          "node \(node.id) is already a member, but the node at \(address) doesn't have its data",
          ExitCode.checkFailed,
          code: ErrorCode.memberInUse.name,
          details: ["Replace the member if it lost its disk, or give the new node another ID."],
          hint: target.hint("member replace \(node.id) \(address)")
        )
      }
      ids.append(node.id)
      updates.append(node.update(to: role, at: address))
    }
    try await apply(updates, ids)
    let lines = ids.map { "Node \($0) has joined as a \(role == .voter ? "voter" : "learner")." }
    return Report(members: ids, lines.joined(separator: "\n"))
  }

  /// Replaces a member with the node at `address`, which may have the same ID or a new one.
  func replace(_ id: MemberID, withNodeAt address: String) async throws -> Report {
    let node = try await state(ofNodeAt: address)
    let existing = try? member(id)
    let successor = node.id == id ? nil : try? member(node.id)
    if let successor {
      // A retry finds the new node listed and the old member on its way out or gone.
      guard existing == nil || existing?.targetRole == .removed, successor.targetRole != .removed
      else {
        throw RoostError(
          .membershipRefused,
          "the node at \(address) is already member \(node.id), so it can't replace member \(id)"
        )
      }
    }
    try await cluster.admin.checkCanJoin(node, at: address)
    let role = try (successor ?? member(id)).futureRole
    guard node.id == id, let existing else {
      try await apply(
        [node.update(to: role, at: address), MembershipUpdate(id, .removed)],
        [node.id]
      )
      return Report(
        members: [node.id],
        changed: existing != nil,
        existing == nil
          ? "Node \(node.id) is a member, and node \(id) is not."
          : "Node \(node.id) has replaced node \(id)."
      )
    }
    let isSame = node.incarnation == existing.incarnation
    guard !isSame || address == existing.address else {
      let fix = "run 'kvctl member move \(id) \(address)' instead"
      throw RoostError(.membershipRefused, "node \(id) has only changed its address; \(fix)")
    }
    guard node.members.isEmpty || isSame else {
      throw RoostError(
        .membershipRefused,
        "the node at \(address) \(MemberFault.replacedData.summary); restart it with an empty one"
      )
    }
    let request = MemberReplacement(
      existing.id,
      incarnation: node.incarnation,
      address: Array(address.utf8.prefix(MemberUpdate.maxAddressLength))
    )
    try await showingProgress(of: [existing.id]) {
      try await cluster.admin.replaceMember(request, within: $0)
    }
    return Report(replacing: id, changed: !isSame || existing.isJoining)
  }

  /// Replaces a member with the empty node that is waiting under its ID.
  ///
  /// The leader needs a moment to notice a restarted node, and until then either refuses or has
  /// nothing to do. The request is therefore repeated until the status confirms the result.
  func replace(_ original: MemberSummary) async throws -> Report {
    let id = MemberID(original.id.rawValue)
    let deadline = ContinuousClock.now + min(timeout, Self.detectionTimeout)
    while true {
      var refusal = RoostError(.membershipRefused, "node \(id) is not responding")
      do {
        try await showingProgress(of: [original.id]) {
          try await cluster.admin.replaceMember(MemberReplacement(original.id), within: $0)
        }
        if let status = await cluster.status().status,
          let member = status.members.first(where: { $0.id == original.id })
        {
          let changed = original.isJoining || member.incarnation != original.incarnation
          if changed || status[member.id]?[.incarnation] == member.incarnation {
            return Report(replacing: id, changed: changed)
          }
        }
      } catch let error as RoostError where error.code == .membershipRefused {
        refusal = error
      }
      guard ContinuousClock.now < deadline else { throw refusal }
      try await Task.sleep(for: .seconds(1))
    }
  }

  private func state(ofNodeAt address: String) async throws -> MemberState {
    try await cluster.withDeadline(deadline) { try await cluster.admin.state(ofNodeAt: address) }
  }

  private func joinableNode(at address: String) async throws -> MemberState {
    let node = try await state(ofNodeAt: address)
    try await cluster.admin.checkCanJoin(node, at: address)
    return node
  }

  private func apply(_ updates: [MembershipUpdate], _ ids: [MemberID]) async throws {
    try await showingProgress(of: ids.map { NodeID($0.rawValue) }) {
      try await cluster.admin.change(updates, within: $0)
    }
  }

  /// Runs a change within the time that it is passed, and repeats it while nodes are catching up.
  private func showingProgress(
    of ids: [NodeID],
    _ change: (Duration) async throws -> Void
  ) async throws {
    let monitor = CatchUpMonitor(ids, in: target, cluster)
    let monitorTask = Task { await monitor.run() }
    defer { monitorTask.cancel() }
    let clock = cluster.clock
    var deadline = deadline
    while true {
      do { return try await change(max(clock.now.duration(to: deadline), .zero)) } catch {
        guard clock.now >= deadline, let stallTimeout,
          let extended = await monitor.advancedAt?.advanced(by: stallTimeout), clock.now < extended
        else { throw error }
        deadline = extended
      }
    }
  }
}

extension MemberSummary {
  /// The role that an update must state in order to leave it unchanged.
  fileprivate var futureRole: MembershipRole { targetRole == .learner ? .learner : .voter }
  /// Whether the member has yet to reach its target role.
  fileprivate var isJoining: Bool { isVoter != (targetRole == .voter) }
}

extension MemberState {
  fileprivate func update(to role: MembershipRole, at address: String) -> MembershipUpdate {
    MembershipUpdate(id, role, address: address, incarnation: incarnation)
  }
}

extension Report {
  /// Creates the confirmation of a membership change, which is only the IDs when piped.
  fileprivate init(members ids: [MemberID], changed: Bool? = nil, _ text: String) {
    let json = JSON.members(
      ("ids", .array(ids.map { .number($0.rawValue) })),
      ("changed", changed.map { .bool($0) })
    )
    self.init(json, text, piped: ids.map { "\($0)" }.joined(separator: "\n"))
  }

  fileprivate init(replacing id: MemberID, changed: Bool) {
    let result = changed ? "has been replaced" : "doesn't need to be replaced"
    self.init(members: [id], changed: changed, "Node \(id) \(result).")
  }
}

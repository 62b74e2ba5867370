import RoostCLI
import RoostBase
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// Implements `kvctl members`.
enum MembersCommand {
  static let command = CLICommand(
    name: "members",
    summary: "List cluster members",
    help: """
      usage: kvctl members

      Lists each member's role, pending role change, and priority. The healthy member
      with the highest priority becomes the leader.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    try arguments.finish()
    return await list(target)
  }

  static func list(_ target: Target) async -> Int32 {
    await target.run(reportsDelay: false) { (cluster) async throws in
      let response = await cluster.status()
      guard let status = response.status else {
        return target.report(.unreachable(response.failures))
      }
      guard target.format != .json else {
        Output.line(MemberList.json(status))
        return ExitCode.success
      }
      var rows = Rows(["NODE", "ADDRESS", "TYPE", "TARGET", "PRIORITY", "ROLE"], target.format)
      for member in status.members {
        let role = NodeReport(member, in: status).role
        rows.add(
          [
            .text("\(member.id)"), .text(member.address),
            .text(member.isVoter ? "voter" : "learner"),
            .text(MemberList.name(for: member.targetRole)),
            .number(UInt64(member.priority)), .text(role),
          ],
          MemberList.json(member, status)
        )
      }
      rows.finish("members")
      return ExitCode.success
    }
  }
}

/// Implements `kvctl member`.
enum MemberCommand {
  private static let actions = [
    "list", "add", "remove", "replace", "promote", "demote", "move", "priority", "lead",
  ]

  static let command = CLICommand(
    name: "member",
    summary: "Change membership or transfer leadership",
    argumentKinds: [.oneOf(actions), .member, .other],
    help: """
      usage: kvctl member list                 Same as 'kvctl members'
             kvctl member add ADDRESS...       Add nodes that are empty and waiting
             kvctl member remove ID            Remove a member
             kvctl member replace ID           Replace a member that lost its data
             kvctl member replace ID ADDRESS   Replace a member with another machine
             kvctl member promote ID           Make a learner a voter
             kvctl member demote ID            Make a voter a learner
             kvctl member move ID ADDRESS      Update a restarted member's address
             kvctl member priority ID N        Set leader priority (0: last resort)
             kvctl member lead [ID]            Transfer leadership

      Waits up to --timeout (default: 60s) for the change to complete. A change
      continues if kvctl exits, and the command is safe to repeat. Exits with 3 if the
      member doesn't exist, or 4 if the change was rejected.

      A node that lost its data waits when it restarts with its usual configuration.
      'member replace ID' then brings it back, and its old data is no longer accepted.
      """,
    options: [
      Option("learner", help: "Add a nonvoting member that replicates the log and serves reads"),
      .yes,
    ],
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let isLearner = arguments.flag("learner")
    let assumeYes = arguments.flag("yes")
    let timeout = arguments.has("timeout") ? target.configuration.timeout : .seconds(60)
    let action = try arguments.next(HumanFormat.list(actions))
    guard actions.contains(action) else {
      throw UsageError("unknown subcommand 'member \(action)'", hint: "kvctl help member")
    }
    if action == "list" {
      try arguments.finish()
      return await MembersCommand.list(target)
    }
    if action == "lead" { return try await transferLeadership(&arguments, target) }
    let id = action == "add" ? nil : MemberID(try arguments.nextNumber("ID"))
    let address =
      ["add", "move"].contains(action) || action == "replace" && arguments.hasPositional
      ? HostAddress.addingDefaultPort(to: try arguments.next("ADDRESS")) : nil
    let moreAddresses = action == "add" ? arguments.takeRemaining() : []
    let priority = action == "priority" ? try arguments.nextNumber("N") : nil
    try arguments.finish()
    if let priority, priority > 254 { throw UsageError("priority \(priority) must be 0 to 254") }
    if action == "replace", let id {
      let prompt = "Node \(id) will be unable to rejoin with its existing data. Continue?"
      guard try ConfirmationPrompt.confirm(prompt, assumeYes: assumeYes) else {
        return ExitCode.checkFailed
      }
    }
    return await target.run(reportsDelay: false) { (cluster) async throws in
      let change = MemberChange(cluster, timeout, target)
      do {
        guard action == "add", let address else {
          let priority = priority.map { UInt8($0) }
          return try await change.perform(action, id: id, address: address, priority: priority)
        }
        let addresses = [address] + moreAddresses.map(HostAddress.addingDefaultPort)
        try await change.add(nodesAt: addresses, as: isLearner ? .learner : .voter)
        return ExitCode.success
      } catch let error as RoostError where error.code == .membershipRefused {
        Diagnostic.note("\(error); nothing was changed")
        return ExitCode.checkFailed
      } catch let error as RoostError where error.code == .timedOut && !error.mayHaveHappened {
        throw await explainTimeout(error, cluster)
      }
    }
  }

  /// Returns a quorum error if the cluster has no leader, and otherwise the original error.
  private static func explainTimeout(
    _ error: RoostError,
    _ cluster: ClusterClient
  ) async -> RoostError {
    guard let status = await cluster.status().status, status.leader == nil else { return error }
    let diagnosis = Diagnosis(status)
    return RoostError(
      .noQuorum,
      "a membership change requires a quorum. \(diagnosis.summary) \(diagnosis.impact)"
    )
  }

  private static func transferLeadership(
    _ arguments: inout Arguments,
    _ target: Target
  ) async throws(UsageError) -> Int32 {
    let id = arguments.hasPositional ? MemberID(try arguments.nextNumber("ID")) : nil
    try arguments.finish()
    return await target.run { (cluster) async throws in
      try await cluster.admin.transferLeadership(to: id)
      let leader = await cluster.status().status?.leader
      if let leader { Diagnostic.note("Node \(leader.node) is the leader in term \(leader.term).") }
      return ExitCode.success
    }
  }
}

/// Performs a membership change and waits for it to complete.
private struct MemberChange {
  /// The time that the leader has to find a node that is waiting to be replaced.
  private static let detectionTimeout = Duration.seconds(10)

  let cluster: ClusterClient
  let timeout: Duration
  let format: Format

  init(_ cluster: ClusterClient, _ timeout: Duration, _ target: Target) {
    self.cluster = cluster
    self.timeout = timeout
    format = target.format
  }

  func perform(
    _ action: String,
    id: MemberID?,
    address: String?,
    priority: UInt8?
  ) async throws -> Int32 {
    var members: [MemberSummary] = []
    var existing: MemberSummary?
    if let id {
      members = try await currentMembers()
      existing = members.first { $0.id.rawValue == id.rawValue }
      // When a replacement is retried, the old member may already have been removed.
      guard existing != nil || action == "replace" && address != nil else {
        Diagnostic.note("member \(id) not found")
        return ExitCode.notFound
      }
    }
    let currentRole: MembershipRole = existing?.targetRole == .learner ? .learner : .voter
    switch (action, id, address) {
    case ("replace", let id?, let address?): try await replace(id, withNodeAt: address, in: members)
    case ("replace", _, nil): if let existing { try await replace(existing) }
    case ("move", let id?, let address?):
      let member = try await resolveMember(at: address, currentRole)
      guard member.id == id else {
        throw RoostError(.invalid, "expected node \(id) at \(address), found node \(member.id)")
      }
      try await apply([member.update], id)
      printResult(id, "Node \(id) has moved to \(address).")
    case ("priority", let id?, _):
      try await apply([MembershipUpdate(id, currentRole, priority: priority)], id)
    case ("promote", let id?, _): try await apply([MembershipUpdate(id, .voter)], id)
    case ("demote", let id?, _): try await apply([MembershipUpdate(id, .learner)], id)
    case (_, let id?, _): try await apply([MembershipUpdate(id, .removed)], id)
    default: preconditionFailure("missing arguments for 'member \(action)'")
    }
    return ExitCode.success
  }

  private func currentMembers() async throws -> [MemberSummary] {
    let response = await cluster.status()
    guard let status = response.status else { throw RoostError.unreachable(response.failures) }
    guard status.members.isEmpty else { return status.members }
    throw RoostError(
      .noQuorum,
      """
      node \(status.responder) is waiting to join and doesn't know the membership; run this \
      command against another member with --endpoints
      """
    )
  }

  /// Adds nodes in a single membership change.
  func add(nodesAt addresses: [String], as role: MembershipRole) async throws {
    var members: [(id: MemberID, update: MembershipUpdate)] = []
    for address in addresses { members.append(try await resolveMember(at: address, role)) }
    try await apply(members.map(\.update), members[0].id)
    for (id, _) in members {
      printResult(id, "Node \(id) has joined as a \(role == .voter ? "voter" : "learner").")
    }
  }

  /// Replaces a member with the node at `address`, which may have the same ID or a new one.
  private func replace(
    _ id: MemberID,
    withNodeAt address: String,
    in members: [MemberSummary]
  ) async throws {
    let node = try await cluster.admin.state(ofNodeAt: address)
    let existing = members.first { $0.id.rawValue == id.rawValue }
    if node.id != id, let other = members.first(where: { $0.id.rawValue == node.id.rawValue }) {
      // A retry finds the new node listed and the old member on its way out or gone.
      guard existing == nil || existing?.targetRole == .removed, other.targetRole == .voter else {
        throw RoostError(
          .membershipRefused,
          "the node at \(address) is already member \(other.id), so it can't replace member \(id)"
        )
      }
    }
    try await cluster.admin.checkCanJoin(node, at: address)
    guard node.id == id, let existing else {
      let update = MembershipUpdate(
        node.id,
        .voter,
        address: address,
        incarnation: node.incarnation
      )
      try await apply(node.id == id ? [update] : [update, MembershipUpdate(id, .removed)], node.id)
      return printResult(
        node.id,
        existing == nil && node.id != id
          ? "Node \(node.id) is a member, and node \(id) is not."
          : "Node \(node.id) has replaced node \(id)."
      )
    }
    guard node.members.isEmpty || node.incarnation == existing.incarnation else {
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
    try await showingProgress(of: existing.id) {
      try await cluster.admin.replaceMember(request, within: timeout)
    }
    printResult(id, "Node \(id) has been replaced.")
  }

  /// Replaces a member with the empty node that is waiting under its ID.
  ///
  /// The leader needs a moment to notice a restarted node, and until then either refuses or has
  /// nothing to do. The request is therefore repeated until the status confirms the result.
  private func replace(_ original: MemberSummary) async throws {
    let id = MemberID(original.id.rawValue)
    let wasJoining = original.isVoter != (original.targetRole == .voter)
    let deadline = ContinuousClock.now + min(timeout, Self.detectionTimeout)
    while true {
      var refusal = RoostError(.membershipRefused, "node \(id) is not responding")
      do {
        try await showingProgress(of: original.id) {
          try await cluster.admin.replaceMember(MemberReplacement(original.id), within: timeout)
        }
        if let status = await cluster.status().status,
          let member = status.members.first(where: { $0.id == original.id })
        {
          if wasJoining || member.incarnation != original.incarnation {
            return printResult(id, "Node \(id) has been replaced.")
          }
          if status[member.id]?[.incarnation] == member.incarnation {
            return printResult(id, "Node \(id) doesn't need to be replaced.")
          }
        }
      } catch let error as RoostError where error.code == .membershipRefused {
        refusal = error
      }
      guard ContinuousClock.now < deadline else { throw refusal }
      try await Task.sleep(for: .seconds(1))
    }
  }

  private func printResult(_ id: MemberID, _ text: String) {
    switch format {
    case .table: Output.line(text)
    case .tsv, .name: Output.line(id)
    case .json, .jsonl: Output.line(JSON.members(("id", .number(id.rawValue))))
    }
  }

  private func apply(_ updates: [MembershipUpdate], _ id: MemberID) async throws {
    try await showingProgress(of: NodeID(id.rawValue)) {
      try await cluster.admin.change(updates, within: timeout)
    }
  }

  /// Runs a change, showing the node's catch-up progress if standard error is a terminal.
  private func showingProgress(of id: NodeID, _ change: () async throws -> Void) async throws {
    let progressTask = Process.errorIsTerminal ? Task { await reportProgress(of: id) } : nil
    defer { progressTask?.cancel() }
    try await change()
  }

  private func reportProgress(of id: NodeID) async {
    let line = ProgressLine()
    defer { line.clear() }
    while !Task.isCancelled {
      try? await Task.sleep(for: .milliseconds(600))
      guard let leader = await cluster.status().status?.leader, !Task.isCancelled else { continue }
      let member = leader.members.first { $0.id == id }
      let replicatedCount = HumanFormat.count(member?.matchIndex.rawValue ?? 0)
      line.show(
        """
        node \(id) has \(replicatedCount) of \(HumanFormat.count(leader.lastIndex.rawValue)) \
        entries
        """
      )
    }
  }

  /// Queries the node at `address` for its identity and returns a membership update for it.
  private func resolveMember(
    at address: String,
    _ role: MembershipRole
  ) async throws -> (id: MemberID, update: MembershipUpdate) {
    let state = try await cluster.admin.state(ofNodeAt: address)
    try await cluster.admin.checkCanJoin(state, at: address)
    let update = MembershipUpdate(state.id, role, address: address, incarnation: state.incarnation)
    return (state.id, update)
  }
}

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
    return await target.run(reportsDelay: false) { (cluster) async throws in
      let response = await cluster.status()
      guard let status = response.status else {
        return target.report(.unreachable(response.failures))
      }
      guard target.format != .json else {
        Output.line(MemberList.json(status))
        return ExitCode.success
      }
      let leader = status.leader?.node
      var rows = Rows(["NODE", "ADDRESS", "TYPE", "TARGET", "PRIORITY", "ROLE"], target.format)
      for member in status.members {
        let role = status[member.id].map { ClusterReport.name(for: $0.role) } ?? "down"
        rows.add(
          [
            .text("\(member.id)"), .text(member.address),
            .text(member.isVoter ? "voter" : "learner"),
            .text(MemberList.name(for: member.targetRole)),
            .number(UInt64(member.priority)), .text(member.id == leader ? "leader" : role),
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
    "add", "remove", "replace", "promote", "demote", "move", "priority", "lead",
  ]

  static let command = CLICommand(
    name: "member",
    summary: "Change membership or transfer leadership",
    argumentKinds: [.oneOf(actions), .member, .other],
    help: """
      usage: kvctl member add ADDRESS          Add a node started with 'kvd --join'
             kvctl member remove ID            Remove a member
             kvctl member replace ID ADDRESS   Replace a member in one step
             kvctl member promote ID           Make a learner a voter
             kvctl member demote ID            Make a voter a learner
             kvctl member move ID ADDRESS      Update a restarted member's address
             kvctl member priority ID N        Set leader priority (0: last resort)
             kvctl member lead [ID]            Transfer leadership

      Waits up to --timeout (default: 60s) for the change to complete. A change
      continues if kvctl exits, and the command is safe to repeat. Exits with 3 if the
      member doesn't exist, or 4 if the change was rejected to preserve quorum.
      """,
    options: [
      Option("learner", help: "Add a nonvoting member that replicates the log and serves reads"),
      .yes,
    ],
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let hasTimeout = arguments.has("timeout")
    let target = try Target(&arguments)
    let isLearner = arguments.flag("learner")
    let assumeYes = arguments.flag("yes")
    let timeout = hasTimeout ? target.configuration.timeout : .seconds(60)
    let action = try arguments.next(HumanFormat.list(actions))
    guard actions.contains(action) else {
      throw UsageError("unknown subcommand 'member \(action)'", hint: "kvctl help member")
    }
    if action == "lead" { return try await transferLeadership(&arguments, target) }
    let id = action == "add" ? nil : MemberID(try arguments.nextNumber("ID"))
    let address =
      ["add", "replace", "move"].contains(action)
      ? try arguments.next("ADDRESS") : nil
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
        return try await change.perform(
          action,
          id: id,
          address: address,
          priority: priority.map { UInt8($0) },
          role: isLearner ? .learner : .voter
        )
      } catch let error as ClientError where error.code == .membershipRefused {
        Diagnostic.note("\(error); nothing was changed")
        return ExitCode.checkFailed
      }
    }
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
  let cluster: Cluster
  let timeout: Duration
  let format: Format

  init(_ cluster: Cluster, _ timeout: Duration, _ target: Target) {
    self.cluster = cluster
    self.timeout = timeout
    format = target.format
  }

  func perform(
    _ action: String,
    id: MemberID?,
    address: String?,
    priority: UInt8?,
    role: MembershipRole
  ) async throws -> Int32 {
    var existing: MemberSummary?
    if let id {
      let response = await cluster.status()
      guard let status = response.status else { throw ClientError.unreachable(response.failures) }
      existing = status.members.first { $0.id.rawValue == id.rawValue }
      // When a replacement is retried, the old member may already have been removed.
      guard existing != nil || action == "replace" else {
        Diagnostic.note("member \(id) not found")
        return ExitCode.notFound
      }
    }
    let currentRole: MembershipRole = existing?.targetRole == .learner ? .learner : .voter
    switch (action, id, address) {
    case ("add", _, let address?):
      let member = try await resolveMember(at: address, role)
      try await apply([member.update], member.id)
      printResult(
        member.id,
        "Node \(member.id) has joined as a \(role == .voter ? "voter" : "learner")."
      )
    case ("replace", let id?, let address?):
      let member = try await resolveMember(at: address, .voter)
      try await apply([member.update, MembershipUpdate(id, .removed)], member.id)
      printResult(member.id, "Node \(member.id) has replaced node \(id).")
    case ("move", let id?, let address?):
      let member = try await resolveMember(at: address, currentRole)
      guard member.id == id else {
        throw ClientError(.invalid, "expected node \(id) at \(address), found node \(member.id)")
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

  private func printResult(_ id: MemberID, _ text: String) {
    switch format {
    case .table: Output.line(text)
    case .tsv, .name: Output.line(id)
    case .json, .jsonl: Output.line(JSON.members(("id", .number(id.rawValue))))
    }
  }

  /// Applies the updates, showing the node's catch-up progress if standard error is a terminal.
  private func apply(_ updates: [MembershipUpdate], _ id: MemberID) async throws {
    let progressTask =
      Process.errorIsTerminal ? Task { await reportProgress(of: NodeID(id.rawValue)) } : nil
    defer { progressTask?.cancel() }
    try await cluster.admin.change(updates, within: timeout)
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
    let update = MembershipUpdate(state.id, role, address: address, incarnation: state.incarnation)
    return (state.id, update)
  }
}

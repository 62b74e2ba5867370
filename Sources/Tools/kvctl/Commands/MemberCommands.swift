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
    return await target.run(isShort: false) { (cluster) async throws in
      let answer = await cluster.status()
      guard let status = answer.status else {
        return target.report(.unreachable(answer.failures))
      }
      guard target.format != .json else {
        Output.line(MemberList.json(status))
        return ExitCode.success
      }
      let leader = status.leader?.node
      var rows = Rows(["NODE", "ADDRESS", "IS", "BECOMES", "PRIORITY", "ROLE"], target.format)
      for member in status.members {
        let role = status[member.id].map { ClusterReport.word(for: $0.role) } ?? "silent"
        rows.add(
          [
            .text("\(member.id)"), .text(member.address),
            .text(member.isVoter ? "voter" : "learner"), .text(MemberList.word(for: member.goal)),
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
    words: [.one(actions), .member, .other],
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
    let isSure = arguments.flag("yes")
    let limit = hasTimeout ? target.configuration.timeout : .seconds(60)
    let action = try arguments.next(HumanFormat.list(actions))
    guard actions.contains(action) else {
      throw UsageError("there is no kvctl member \(action)", hint: "kvctl help member")
    }
    if action == "lead" { return try await transferLeadership(&arguments, target) }
    let id = action == "add" ? nil : try arguments.nextNumber("ID")
    let address =
      ["add", "replace", "move"].contains(action)
      ? try arguments.next("ADDRESS") : nil
    let priority = action == "priority" ? try arguments.nextNumber("N") : nil
    try arguments.finish()
    if let priority, priority > 254 { throw UsageError("a priority is 0 to 254") }
    if action == "replace", let id {
      let question = "Node \(id) can never come back with its old disk. Go on?"
      guard try ConfirmationPrompt.confirm(question, assumeYes: isSure) else { return ExitCode.no }
    }
    return await target.run(isShort: false) { (cluster) async throws in
      let change = MemberChange(cluster, limit, target)
      do {
        return try await change.perform(
          action,
          id: id,
          address: address,
          priority: priority.map { UInt8($0) },
          goal: isLearner ? .learner : .voter
        )
      } catch let error as ClientError where error.code == .membershipRefused {
        Diagnostic.note("\(error); nothing was changed")
        return ExitCode.no
      }
    }
  }

  private static func transferLeadership(
    _ arguments: inout Arguments,
    _ target: Target
  ) async throws(UsageError) -> Int32 {
    let id = arguments.hasWord ? try arguments.nextNumber("ID") : nil
    try arguments.finish()
    return await target.run { (cluster) async throws in
      try await cluster.admin.transferLeadership(to: id)
      let leader = await cluster.status().status?.leader
      if let leader { Diagnostic.note("Node \(leader.node) leads, term \(leader.term).") }
      return ExitCode.success
    }
  }
}

/// One change of the members, from finding out who is meant to the moment when it is complete.
private struct MemberChange {
  let cluster: Cluster
  let limit: Duration
  let format: Format
  private let configuration: ClientConfiguration

  init(_ cluster: Cluster, _ limit: Duration, _ target: Target) {
    self.cluster = cluster
    self.limit = limit
    format = target.format
    configuration = target.configuration
  }

  func perform(
    _ action: String,
    id: UInt64?,
    address: String?,
    priority: UInt8?,
    goal: MembershipGoal
  ) async throws -> Int32 {
    var present: MemberSummary?
    if let id {
      let answer = await cluster.status()
      guard let status = answer.status else { throw ClientError.unreachable(answer.failures) }
      present = status.members.first { $0.id.rawValue == id }
      // A replacement that is asked for again finds its work done.
      guard present != nil || action == "replace" else {
        Diagnostic.note("there is no member \(id)")
        return ExitCode.notFound
      }
    }
    let kept: MembershipGoal = present?.goal == .learner ? .learner : .voter
    switch (action, id, address) {
    case ("add", _, let address?):
      let new = try await newMember(at: address, goal)
      try await change([new.wish], new.id)
      printResult(new.id, "Node \(new.id) has everything\(goal == .voter ? " and votes" : "").")
    case ("replace", let id?, let address?):
      let new = try await newMember(at: address, .voter)
      try await change([new.wish, MembershipUpdate(id, .gone)], new.id)
      printResult(new.id, "Node \(new.id) has taken the place of node \(id).")
    case ("move", let id?, let address?):
      let found = try await newMember(at: address, kept)
      guard found.id == id else {
        throw ClientError(.invalid, "at \(address) is node \(found.id), not \(id)")
      }
      try await change([found.wish], id)
      printResult(id, "Node \(id) lives at \(address).")
    case ("priority", let id?, _):
      try await change([MembershipUpdate(id, kept, priority: priority)], id)
    case ("promote", let id?, _): try await change([MembershipUpdate(id, .voter)], id)
    case ("demote", let id?, _): try await change([MembershipUpdate(id, .learner)], id)
    case (_, let id?, _): try await change([MembershipUpdate(id, .gone)], id)
    default: preconditionFailure("every action has its words")
    }
    return ExitCode.success
  }

  private func printResult(_ id: UInt64, _ text: String) {
    switch format {
    case .table: Output.line(text)
    case .tsv, .name: Output.line(id)
    case .json, .jsonl: Output.line(JSON.members(("id", .number(id))))
    }
  }

  /// Makes a change, and shows at a terminal how far the new node has come.
  private func change(_ wishes: [MembershipUpdate], _ id: UInt64) async throws {
    let telling = Process.errorIsTerminal ? Task { await reportProgress(of: NodeID(id)) } : nil
    defer { telling?.cancel() }
    try await cluster.admin.change(wishes, within: limit)
  }

  private func reportProgress(of id: NodeID) async {
    let line = ProgressLine()
    defer { line.clear() }
    while !Task.isCancelled {
      try? await Task.sleep(for: .milliseconds(600))
      guard let leader = await cluster.status().status?.leader, !Task.isCancelled else { continue }
      let member = leader.members.first { $0.id == id }
      let has = HumanFormat.count(member?.matched.rawValue ?? 0)
      line.show("node \(id) has \(has) of \(HumanFormat.count(leader.lastIndex.rawValue)) entries")
    }
  }

  /// Asks a server who it is.
  private func newMember(
    at address: String,
    _ goal: MembershipGoal
  ) async throws -> (id: UInt64, wish: MembershipUpdate) {
    var configuration = configuration
    configuration.endpoints = [address]
    configuration.failsFast = true
    configuration.sessionLifetime = nil
    let cluster = try Cluster(configuration)
    let report = await cluster.admin.status().first
    await cluster.close()
    guard let state = report?.status else {
      let reason = report?.failure ?? "no answer"
      throw ClientError(.invalid, "no server answers at \(address): \(reason)")
    }
    let wish = MembershipUpdate(state.id, goal, address: address, incarnation: state.incarnation)
    return (state.id, wish)
  }
}

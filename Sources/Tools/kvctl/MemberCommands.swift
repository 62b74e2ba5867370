import RoostBase
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// Implements `kvctl members`.
enum MembersCommand {
  static let command = Command(
    name: "members",
    summary: "who belongs to the cluster",
    help: """
      usage: kvctl members

      Lists the members: what each is, what it becomes if a change is under way, and
      its priority: the greatest among the healthy ones leads.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    try arguments.finish("members")
    return await target.run(isShort: false) { (cluster) async throws in
      let answer = await cluster.status()
      guard let status = answer.status else {
        return target.report(.unreachable(answer.failures))
      }
      guard target.format != .json else {
        Output.line(MemberList.json(status))
        return ExitCode.done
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
      return ExitCode.done
    }
  }
}

/// Implements `kvctl member`.
enum MemberCommand {
  private static let actions = [
    "add", "remove", "replace", "promote", "demote", "move", "priority", "lead",
  ]

  static let command = Command(
    name: "member",
    summary: "add, remove or replace a node, or let one lead",
    words: [.one(actions), .member, .other],
    help: """
      usage: kvctl member add ADDRESS [--learner]
             kvctl member remove ID
             kvctl member replace ID ADDRESS [-y]
             kvctl member promote ID | demote ID
             kvctl member move ID ADDRESS
             kvctl member priority ID N
             kvctl member lead [ID]

      add        the node at ADDRESS, started with kvd --join, learns the log and votes
      remove     the member leaves
      replace    the node at ADDRESS takes the place of a member, in one step
      promote    gives a learner a vote; demote takes it away
      move       the member lives at ADDRESS from now on, where it has been started
      priority   0 leads as a last resort; the greatest among the healthy ones leads
      lead       hands leadership to ID, or to whoever is best placed

        --learner        without a vote: it gets the log, and serves reads
        -y, --yes        don't ask

      A change waits until it is complete, --timeout at most (60 s). One that has begun
      goes on without the command, which may be given again. Exit code 4: the change
      would cost the cluster its majority, and nothing was changed. Exit code 3: there
      is no such member.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let hasTimeout = arguments.has("timeout")
    let target = try Target(&arguments)
    let isLearner = try arguments.flag("learner")
    let isSure = try arguments.flag("yes")
    let limit = hasTimeout ? target.configuration.timeout : .seconds(60)
    let action = try arguments.next(Wording.list(actions), of: "member")
    guard actions.contains(action) else {
      throw UsageError("there is no kvctl member \(action)", hint: "kvctl help member")
    }
    if action == "lead" { return try await lead(&arguments, target) }
    let id = action == "add" ? nil : try arguments.nextNumber("ID", of: "member")
    let address =
      ["add", "replace", "move"].contains(action)
      ? try arguments.next("ADDRESS", of: "member") : nil
    let priority = action == "priority" ? try arguments.nextNumber("N", of: "member") : nil
    try arguments.finish("member")
    if let priority, priority > 254 { throw UsageError("a priority is 0 to 254") }
    if action == "replace", let id {
      let question = "Node \(id) can never come back with its old disk. Go on?"
      guard try Question.confirm(question, isAnswered: isSure) else { return ExitCode.no }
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
        Complaint.say("\(error); nothing was changed")
        return ExitCode.no
      }
    }
  }

  private static func lead(
    _ arguments: inout Arguments,
    _ target: Target
  ) async throws(UsageError) -> Int32 {
    let id = arguments.hasWord ? try arguments.nextNumber("ID", of: "member") : nil
    try arguments.finish("member")
    return await target.run { (cluster) async throws in
      try await cluster.admin.transferLeadership(to: id)
      let leader = await cluster.status().status?.leader
      if let leader { Complaint.say("Node \(leader.node) leads, term \(leader.term).") }
      return ExitCode.done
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
        Complaint.say("there is no member \(id)")
        return ExitCode.notFound
      }
    }
    let kept: MembershipGoal = present?.goal == .learner ? .learner : .voter
    switch (action, id, address) {
    case ("add", _, let address?):
      let new = try await newcomer(at: address, goal)
      try await change([new.wish], new.id)
      tell(new.id, "Node \(new.id) has everything\(goal == .voter ? " and votes" : "").")
    case ("replace", let id?, let address?):
      let new = try await newcomer(at: address, .voter)
      try await change([new.wish, MembershipWish(id, .gone)], new.id)
      tell(new.id, "Node \(new.id) has taken the place of node \(id).")
    case ("move", let id?, let address?):
      let found = try await newcomer(at: address, kept)
      guard found.id == id else {
        throw ClientError(.invalid, "at \(address) is node \(found.id), not \(id)")
      }
      try await change([found.wish], id)
      tell(id, "Node \(id) lives at \(address).")
    case ("priority", let id?, _):
      try await change([MembershipWish(id, kept, priority: priority)], id)
    case ("promote", let id?, _): try await change([MembershipWish(id, .voter)], id)
    case ("demote", let id?, _): try await change([MembershipWish(id, .learner)], id)
    case (_, let id?, _): try await change([MembershipWish(id, .gone)], id)
    default: preconditionFailure("every action has its words")
    }
    return ExitCode.done
  }

  private func tell(_ id: UInt64, _ text: String) {
    switch format {
    case .table: Output.line(text)
    case .tsv, .name: Output.line(id)
    case .json, .jsonl: Output.line(JSON.members(("id", .number(id))))
    }
  }

  /// Makes a change, and shows at a terminal how far the new node has come.
  private func change(_ wishes: [MembershipWish], _ id: UInt64) async throws {
    let telling = Process.errorIsTerminal ? Task { await tellProgress(of: NodeID(id)) } : nil
    defer { telling?.cancel() }
    try await cluster.admin.change(wishes, within: limit)
  }

  private func tellProgress(of id: NodeID) async {
    let line = ProgressLine()
    defer { line.clear() }
    while !Task.isCancelled {
      try? await Task.sleep(for: .milliseconds(600))
      guard let leader = await cluster.status().status?.leader, !Task.isCancelled else { continue }
      let member = leader.members.first { $0.id == id }
      let has = Wording.count(member?.matched.rawValue ?? 0)
      line.show("node \(id) has \(has) of \(Wording.count(leader.lastIndex.rawValue)) entries")
    }
  }

  /// Asks a server who it is.
  private func newcomer(
    at address: String,
    _ goal: MembershipGoal
  ) async throws -> (id: UInt64, wish: MembershipWish) {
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
    let wish = MembershipWish(state.id, goal, address: address, incarnation: state.incarnation)
    return (state.id, wish)
  }
}

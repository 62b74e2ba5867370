import RoostBase
import RoostCLI
import RoostClient
import RoostReports
import RoostWire

/// Implements `kvctl member`.
enum MemberCommands {
  static let noun = CLICommand(
    "member",
    summary: "List or change the members, or transfer leadership",
    .verbs(verbs)
  )

  private static let verbs = [
    CLICommand(
      "member list",
      help: """
        Lists each member's role, pending role change, and priority.

        The other subcommands wait for their change until --timeout, or by default until
        60s have passed in which no node came closer to catching up. The change
        continues if kvctl exits, and the command is safe to repeat. They exit with 3 if
        the member doesn't exist, or 4 if the change was rejected.
        """,
      .remote(list)
    ),
    CLICommand(
      "member add ADDRESS...",
      help: "Adds nodes that are empty and waiting.",
      options: [Option("learner", help: "Add nonvoting members that replicate and serve reads")],
      changing { arguments, change in
        let addresses = arguments.takeRemaining().map(HostAddress.addingDefaultPort)
        return try await change.add(addresses, as: arguments.flag("learner") ? .learner : .voter)
      }
    ),
    CLICommand(
      "member remove MEMBER",
      help: "Removes a member, which can never rejoin with its data.",
      options: [.yes],
      changing(remove)
    ),
    CLICommand(
      "member replace MEMBER [ADDRESS]",
      help: """
        Replaces a member that lost its data, or with the empty node at ADDRESS. A node
        that lost its data waits when it restarts with its usual configuration. This
        command then brings it back, and its old data is no longer accepted.
        """,
      options: [.yes],
      changing(replace)
    ),
    CLICommand(
      "member promote MEMBER",
      help: "Makes a learner a voter.",
      changing { arguments, change in
        try await change.update(change.nextMember(&arguments), to: .voter, "is a voter")
      }
    ),
    CLICommand(
      "member demote MEMBER",
      help: "Makes a voter a learner.",
      changing { arguments, change in
        let member = try change.nextMember(&arguments)
        try await change.requireQuorum(without: member)
        return try await change.update(member, to: .learner, "is a learner")
      }
    ),
    CLICommand(
      "member move MEMBER ADDRESS",
      help: "Updates the address of a member that has restarted there.",
      changing { arguments, change in
        let member = try change.nextMember(&arguments)
        return try await change.move(
          member,
          to: HostAddress.addingDefaultPort(to: arguments.next("ADDRESS"))
        )
      }
    ),
    CLICommand(
      "member priority MEMBER N",
      help: "Sets a priority from 0 to 254. The healthy voter with the highest one leads.",
      changing { arguments, change in
        let member = try change.nextMember(&arguments)
        let priority = UInt8(try arguments.nextValue("N").integer(in: 0...254))
        return try await change.update(member, priority: priority, "has priority \(priority)")
      }
    ),
    CLICommand("member lead [MEMBER]", help: "Transfers leadership.", .remote(lead)),
  ]

  private static func list(_: inout Arguments, _ target: Target) async throws -> Report {
    let status = try await target.requireStatus(of: ClusterClient(target.configuration))
    var rows = Rows("members", ["NODE", "ADDRESS", "TYPE", "TARGET", "PRIORITY", "ROLE"])
    for member in status.members {
      let fields: [Field] = [
        .text("\(member.id)"), .text(member.address), .text(member.isVoter ? "voter" : "learner"),
        .text(MemberList.name(for: member.targetRole)), .number(UInt64(member.priority)),
        .text(NodeReport(member, in: status).role),
      ]
      rows.add(fields, MemberList.json(member, status))
    }
    var report = Report(rows)
    report.json = MemberList.json(status)
    return report
  }

  /// Returns the action of a command that changes the membership.
  private static func changing(
    _ body: @escaping @Sendable (inout Arguments, MemberChange) async throws -> Report
  ) -> CLICommand.Action {
    .remote { arguments, target in
      let isDefault = !arguments.has("timeout")
      let timeout = isDefault ? .seconds(60) : target.configuration.timeout
      let change = try await MemberChange(in: target, within: timeout, extendsOnProgress: isDefault)
      do { return try await body(&arguments, change) } catch let error as RoostError {
        throw await change.diagnostic(for: error)
      }
    }
  }

  private static func remove(
    _ arguments: inout Arguments,
    _ change: MemberChange
  ) async throws -> Report {
    let member = try change.nextMember(&arguments)
    try await change.requireQuorum(without: member)
    let voterCount = change.members.count { $0.isVoter && $0.id != member.id }
    let change = try change.confirmed(
      &arguments,
      """
      Remove node \(member.id) at \(member.address) from \(change.target.displayName), leaving \
      \(HumanFormat.count(UInt64(voterCount), "voter"))? It can never rejoin with its data.
      """
    )
    return try await change.update(member, to: .removed, "has been removed")
  }

  private static func replace(
    _ arguments: inout Arguments,
    _ change: MemberChange
  ) async throws -> Report {
    let id = MemberID(try arguments.nextNumber("MEMBER"))
    let consequence = "Node \(id) will be unable to rejoin with its existing data."
    guard arguments.hasPositional else {
      let member = try change.member(id)
      let change = try change.confirmed(
        &arguments,
        "Replace node \(id) with the empty node that has its ID? \(consequence)"
      )
      return try await change.replace(member)
    }
    // When a replacement is retried, the old member may already have been removed.
    let address = HostAddress.addingDefaultPort(to: try arguments.next("ADDRESS"))
    let change = try change.confirmed(
      &arguments,
      "Replace node \(id) with the node at \(address)? \(consequence)"
    )
    return try await change.replace(id, withNodeAt: address)
  }

  private static func lead(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    let change = try await MemberChange(in: target, within: target.configuration.timeout)
    let id = arguments.hasPositional ? MemberID(try change.nextMember(&arguments).id.rawValue) : nil
    return try await target.run { cluster in
      try await cluster.admin.transferLeadership(to: id)
      guard let status = await cluster.status().status, let leader = status.leaderID,
        let term = status.leaderWitness?.term
      else { return Report(.members(("leader", .null)), "Transferred leadership.") }
      return Report(
        .members(("leader", .number(leader.rawValue)), ("term", .number(term.rawValue))),
        "Node \(leader) is the leader in term \(term)."
      )
    }
  }
}

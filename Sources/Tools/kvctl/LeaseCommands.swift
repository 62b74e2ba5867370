import RoostBase
import RoostClient
import RoostReports
import RoostWire

/// Implements `kvctl leases`.
enum LeasesCommand {
  static let command = Command(
    name: "leases",
    summary: "times to live that keys share",
    words: [.lease],
    help: """
      usage: kvctl leases [ID]

      Lists all leases: how long each lives, how much of that is left, and how many
      keys end with it. With ID, which may be a session's: its keys. Exit code 3: it
      has ended.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let id = arguments.hasWord ? try arguments.nextNumber("ID", of: "leases") : nil
    try arguments.finish("leases")
    return await target.run { (cluster) async throws in
      if let id { return try await show(id, cluster, target.format) }
      var rows = Rows(["LEASE", "LIVES", "LEFT", "KEYS"], target.format)
      var last: UInt64 = 0
      while case .leases(let page) = try await cluster.inspect(.leases(after: last, limit: 250)),
        let end = page.last
      {
        last = end.id
        for lease in page {
          rows.add(
            [
              .text("\(lease.id)"), .milliseconds(lease.ttl), .milliseconds(lease.remaining),
              .number(lease.keyCount),
            ],
            JSONReport.describe(lease)
          )
        }
      }
      rows.finish("leases")
      if rows.count == 0, target.format == .table { Complaint.say("there are no leases") }
      return ExitCode.done
    }
  }

  private static func show(
    _ id: UInt64,
    _ cluster: Cluster,
    _ format: Format
  ) async throws -> Int32 {
    do {
      guard case .lease(let lease, let keys) = try await cluster.inspect(.lease(id, limit: 250))
      else { throw ClientError(.incompatible, "the answer does not fit the question") }
      guard format != .json else {
        Output.line(JSONReport.describe(lease, keys))
        return ExitCode.done
      }
      var rows = Rows(["KEY"], format)
      for key in keys { rows.add([.bytes(key)], JSON(bytes: key)) }
      rows.finish("keys")
      let left = Wording.time(lease.remaining * 1_000_000)
      Complaint.say(
        "lease \(id) ends in \(left), and with it \(ExportCommand.keysText(Int(clamping: lease.keyCount)))"
      )
      return ExitCode.done
    } catch let error as ClientError where error.code == .leaseNotFound {
      return LeaseCommand.hasEnded(id)
    }
  }
}

/// Implements `kvctl lease`.
enum LeaseCommand {
  static let command = Command(
    name: "lease",
    summary: "grant, renew, keep or revoke a lease",
    words: [.one(["grant", "renew", "keep", "revoke"]), .lease],
    help: """
      usage: kvctl lease grant TIME           ask for a lease, and print its number
             kvctl lease renew ID ...         let leases live anew
             kvctl lease keep ID              renew it until Ctrl-C
             kvctl lease revoke ID            end it, and remove its keys

      A key that is written with kvctl put KEY VALUE --lease ID is removed when the
      lease ends. Exit code 3: it has ended.
      """,
    run: run
  )

  static func hasEnded(_ id: UInt64) -> Int32 {
    Complaint.say("lease \(id) has ended, or never was")
    return ExitCode.notFound
  }

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let action = try arguments.next("grant, renew, keep or revoke", of: "lease")
    if action == "grant" {
      let time = try Arguments.time(try arguments.next("TIME", of: "lease"), "a lease")
      try arguments.finish("lease")
      return await target.run { (cluster) async throws in
        let lease = try await cluster.admin.grantLease(time)
        guard target.format.isJSON else {
          Output.line(lease.id)
          return ExitCode.done
        }
        let ttl = JSON.seconds(lease.lifetime.wholeNanoseconds)
        Output.line(JSON.members(("lease", .text("\(lease.id)")), ("ttl", ttl)))
        return ExitCode.done
      }
    }
    guard ["renew", "keep", "revoke"].contains(action) else {
      throw UsageError("there is no kvctl lease \(action)", hint: "kvctl help lease")
    }
    var ids = [try arguments.nextNumber("ID", of: "lease")]
    while action == "renew", arguments.hasWord {
      ids.append(try arguments.nextNumber("ID", of: "lease"))
    }
    try arguments.finish("lease")
    return await target.run(isShort: action != "keep") { [ids] (cluster) async throws in
      switch action {
      case "renew": try await renew(ids, cluster)
      case "keep": try await keep(ids[0], cluster)
      default: try await revoke(ids[0], cluster)
      }
    }
  }

  private static func renew(_ ids: [UInt64], _ cluster: Cluster) async throws -> Int32 {
    let lives = try await cluster.admin.renew(ids)
    var code = ExitCode.done
    for (id, lives) in zip(ids, lives) where !lives { code = hasEnded(id) }
    return code
  }

  private static func keep(_ id: UInt64, _ cluster: Cluster) async throws -> Int32 {
    guard let (report, _) = try await cluster.admin.lease(id, keys: 0) else { return hasEnded(id) }
    await cluster.admin.keep(report.lease)
    Complaint.say("keeping lease \(id) alive; Ctrl-C ends it")
    return await cluster.admin.end(of: report.lease) ? hasEnded(id) : ExitCode.done
  }

  private static func revoke(_ id: UInt64, _ cluster: Cluster) async throws -> Int32 {
    do {
      try await cluster.admin.revoke(id)
      return ExitCode.done
    } catch let error as ClientError where error.code == .leaseNotFound {
      return hasEnded(id)
    }
  }
}

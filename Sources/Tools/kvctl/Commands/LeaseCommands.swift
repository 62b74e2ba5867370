import RoostCLI
import RoostBase
import RoostClient
import RoostReports
import RoostWire

/// Implements `kvctl leases`.
enum LeasesCommand {
  static let command = CLICommand(
    name: "leases",
    summary: "List leases",
    argumentKinds: [.lease],
    help: """
      usage: kvctl leases [ID]

      Lists each lease's TTL, remaining time, and number of keys. Given a lease or
      session ID, lists its keys, or exits with 3 if it no longer exists.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let id = arguments.hasPositional ? try arguments.nextNumber("ID") : nil
    try arguments.finish()
    return await target.run { (cluster) async throws in
      if let id { return try await show(id, cluster, target.format) }
      var rows = Rows(["LEASE", "TTL", "REMAINING", "KEYS"], target.format)
      var cursor: UInt64 = 0
      while case .leases(let page) = try await cluster.inspect(.leases(after: cursor, limit: 250)),
        let lastLease = page.last
      {
        cursor = lastLease.id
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
      if rows.count == 0, target.format == .table { Diagnostic.note("no leases") }
      return ExitCode.success
    }
  }

  private static func show(
    _ id: UInt64,
    _ cluster: ClusterClient,
    _ format: Format
  ) async throws -> Int32 {
    do {
      guard case .lease(let lease, let keys) = try await cluster.inspect(.lease(id, limit: 250))
      else { throw RoostError(.incompatible, "unexpected response to lease query") }
      guard format != .json else {
        Output.line(JSONReport.describe(lease, keys))
        return ExitCode.success
      }
      var rows = Rows(["KEY"], format)
      for key in keys { rows.add([.bytes(key)], JSON(bytes: key)) }
      rows.finish("keys")
      let remaining = HumanFormat.time(lease.remaining * 1_000_000)
      Diagnostic.note(
        """
        lease \(id) expires in \(remaining) and has \
        \(ExportCommand.formatKeyCount(Int(clamping: lease.keyCount)))
        """
      )
      return ExitCode.success
    } catch let error as RoostError where error.code == .leaseNotFound {
      return LeaseCommand.reportExpired(id)
    }
  }
}

/// Implements `kvctl lease`.
enum LeaseCommand {
  static let command = CLICommand(
    name: "lease",
    summary: "Grant, renew, keep alive, or revoke a lease",
    argumentKinds: [.oneOf(["grant", "renew", "keep", "revoke"]), .lease],
    help: """
      usage: kvctl lease grant DURATION   Create a lease and print its ID
             kvctl lease renew ID ...     Renew leases once
             kvctl lease keep ID          Keep a lease alive until Ctrl-C
             kvctl lease revoke ID        Revoke a lease and delete its keys

      Keys written with 'kvctl put --lease ID' are deleted when the lease expires.
      Exits with 3 if the lease no longer exists.
      """,
    run: run
  )

  static func reportExpired(_ id: UInt64) -> Int32 {
    Diagnostic.note("lease \(id) not found or expired")
    return ExitCode.notFound
  }

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let action = try arguments.next("grant, renew, keep or revoke")
    if action == "grant" {
      let duration = try arguments.nextValue("DURATION")
        .duration(in: Option.Kind.timeRange, defaultUnit: "s")
      try arguments.finish()
      return await target.run { (cluster) async throws in
        let lease = try await cluster.leases.grant(for: duration)
        guard target.format.isJSON else {
          Output.line(lease.id.rawValue)
          return ExitCode.success
        }
        let ttl = JSON.seconds(lease.lifetime.wholeNanoseconds)
        Output.line(JSON.members(("lease", .string("\(lease.id)")), ("ttl", ttl)))
        return ExitCode.success
      }
    }
    guard ["renew", "keep", "revoke"].contains(action) else {
      throw UsageError("unknown subcommand 'lease \(action)'", hint: "kvctl help lease")
    }
    var ids = [try arguments.nextNumber("ID")]
    while action == "renew", arguments.hasPositional {
      ids.append(try arguments.nextNumber("ID"))
    }
    try arguments.finish()
    return await target.run(reportsDelay: action != "keep") { [ids] (cluster) async throws in
      switch action {
      case "renew": try await renew(ids, cluster)
      case "keep": try await keepAlive(ids[0], cluster)
      default: try await revoke(ids[0], cluster)
      }
    }
  }

  private static func renew(_ ids: [UInt64], _ cluster: ClusterClient) async throws -> Int32 {
    let results = try await cluster.leases.renew(ids.map { LeaseID($0) })
    var code = ExitCode.success
    for (id, wasRenewed) in zip(ids, results) where !wasRenewed { code = reportExpired(id) }
    return code
  }

  private static func keepAlive(_ id: UInt64, _ cluster: ClusterClient) async throws -> Int32 {
    guard let lease = try await cluster.leases.get(LeaseID(id)) else { return reportExpired(id) }
    Diagnostic.note("keeping lease \(id) alive; press Ctrl-C to stop")
    try await cluster.leases.keepAlive(lease)
    return reportExpired(id)
  }

  private static func revoke(_ id: UInt64, _ cluster: ClusterClient) async throws -> Int32 {
    do {
      try await cluster.leases.revoke(LeaseID(id))
      return ExitCode.success
    } catch let error as RoostError where error.code == .leaseNotFound {
      return reportExpired(id)
    }
  }
}

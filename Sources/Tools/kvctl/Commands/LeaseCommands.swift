import RoostBase
import RoostCLI
import RoostClient
import RoostReports
import RoostWire

/// Implements `kvctl lease` and `kvctl session`.
enum LeaseCommands {
  static let nouns = [
    CLICommand("lease", summary: "List, grant, renew, or revoke leases", .verbs(verbs)),
    CLICommand("session", summary: "List client sessions", .verbs([sessionList])),
  ]

  private static let verbs = [
    CLICommand(
      "lease list",
      help: "Lists each lease's TTL, remaining time, and number of keys.",
      .remote { _, target in try await target.run(list) }
    ),
    CLICommand(
      "lease show LEASE",
      help: "Lists the keys of a lease or session. Exits with 3 if it no longer exists.",
      .remote(show)
    ),
    CLICommand(
      "lease grant DURATION",
      help: """
        Creates a lease and prints its ID. Keys written with 'kvctl put --lease' are
        deleted when the lease expires.
        """,
      .remote(grant)
    ),
    CLICommand(
      "lease renew LEASE...",
      help: "Renews leases, printing a line for each.",
      .remote(renew)
    ),
    CLICommand("lease keep-alive LEASE", help: "Renews a lease until Ctrl-C.", .remote(keepAlive)),
    CLICommand("lease revoke LEASE", help: "Ends a lease and deletes its keys.", .remote(revoke)),
  ]

  private static let sessionList = CLICommand(
    "session list",
    help: """
      Lists each session with its remaining TTL, the number of locks it holds or waits
      for, and the number of attached keys. 'kvctl lease show SESSION' lists the keys.
      """,
    .remote { _, target in try await target.run(listSessions) }
  )

  private static func expired(_ ids: [UInt64]) -> Diagnostic {
    let message = "lease \(HumanFormat.list(ids.map { "\($0)" })) not found or expired"
    return Diagnostic(message, ExitCode.notFound, code: ErrorCode.leaseNotFound.name)
  }

  private static func list(_ cluster: ClusterClient) async throws -> Report {
    var rows = Rows("leases", ["LEASE", "TTL", "REMAINING", "KEYS"])
    var cursor: UInt64 = 0
    while case .leases(let page) = try await cluster.inspect(.leases(after: cursor, limit: 250)),
      let last = page.last
    {
      cursor = last.id
      for lease in page {
        let times = [lease.ttl, lease.remaining].map(Field.milliseconds)
        rows.add(
          [.text("\(lease.id)")] + times + [.number(lease.keyCount)],
          JSONReport.describe(lease)
        )
      }
    }
    return Report(rows, ifEmpty: "no leases")
  }

  private static func listSessions(_ cluster: ClusterClient) async throws -> Report {
    var rows = Rows("sessions", ["CLIENT", "LOCKS", "KEYS", "EXPIRES IN", "SESSION"])
    var cursor: UInt64 = 0
    while case let reply = try await cluster.inspect(.sessions(after: cursor, limit: 250)),
      case .sessions(let page) = reply, let last = page.last
    {
      cursor = last.id.rawValue
      for session in page {
        let fields: [Field] = [
          .bytes(session.label), .number(session.lockRequestCount), .number(session.keyCount),
          .milliseconds(session.remaining), .text("\(session.id)"),
        ]
        rows.add(fields, JSONReport.describe(session))
      }
    }
    return Report(rows, ifEmpty: "no client sessions")
  }

  /// Runs a request about one lease, and reports a missing lease as not found.
  private static func withLease<Value>(
    _ id: UInt64,
    _ target: Target,
    _ body: (ClusterClient) async throws -> Value
  ) async throws -> Value {
    do { return try await target.run(body) } catch let error as RoostError
      where error.code == .leaseNotFound
    {
      throw expired([id])
    }
  }

  private static func show(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    let id = try arguments.nextNumber("LEASE")
    let reply = try await withLease(id, target) { try await $0.inspect(.lease(id, limit: 250)) }
    guard case .lease(let lease, let keys) = reply else {
      throw RoostError(.incompatible, "unexpected response to lease query")
    }
    var rows = Rows("keys", ["KEY"])
    for key in keys { rows.add([.bytes(key)], JSON(bytes: key)) }
    var report = Report(rows)
    report.json = JSONReport.describe(lease, keys)
    let remaining = Field.milliseconds(lease.remaining).displayText
    let keyCount = HumanFormat.count(lease.keyCount, "key")
    report.notes = ["lease \(id) expires in \(remaining) and has \(keyCount)"]
    return report
  }

  private static func grant(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    let ttl = try arguments.nextValue("DURATION").duration(
      in: Option.Kind.timeRange,
      defaultUnit: "s"
    )
    let lease = try await target.run { try await $0.leases.grant(for: ttl) }
    let seconds = JSON.seconds(lease.lifetime.wholeNanoseconds)
    return Report(
      .members(("lease", .string("\(lease.id)")), ("ttlSeconds", seconds)),
      "Granted lease \(lease.id) for \(lease.lifetime.displayText).",
      piped: "\(lease.id)"
    )
  }

  private static func renew(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    var ids: [UInt64] = []
    while arguments.hasPositional { ids.append(try arguments.nextNumber("LEASE")) }
    let results = try await target.run { try await $0.leases.renew(ids.map { LeaseID($0) }) }
    let missing = zip(ids, results).filter { !$0.1 }.map(\.0)
    guard missing.isEmpty else {
      let error = expired(missing)
      throw missing.count == ids.count ? error : error.afterChange(["the others were renewed"])
    }
    for id in ids {
      let json = JSON.members(("lease", .string("\(id)")), ("renewed", .bool(true)))
      Report(json, "Renewed lease \(id).").print()
    }
    return Report()
  }

  private static func keepAlive(
    _ arguments: inout Arguments,
    _ target: Target
  ) async throws -> Report {
    let id = try arguments.nextNumber("LEASE")
    let cluster = try ClusterClient(target.configuration)
    guard let lease = try await cluster.leases.get(LeaseID(id)) else { throw expired([id]) }
    let text = "Keeping lease \(id) alive. Press Ctrl-C to stop."
    Report(.members(("lease", .string("\(id)"))), text).print()
    do { try await cluster.leases.keepAlive(lease) } catch let error as RoostError {
      guard error.code == .leaseNotFound else { throw error }
    }
    throw expired([id])
  }

  private static func revoke(_ arguments: inout Arguments, _ target: Target) async throws -> Report
  {
    let id = try arguments.nextNumber("LEASE")
    try await withLease(id, target) { try await $0.leases.revoke(LeaseID(id)) }
    let json = JSON.members(("lease", .string("\(id)")), ("revoked", .bool(true)))
    return Report(json, "Revoked lease \(id).")
  }
}

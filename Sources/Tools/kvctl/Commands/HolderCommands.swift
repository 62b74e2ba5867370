import RoostBase
import RoostCLI
import RoostClient
import RoostReports
import RoostWire

/// Implements `kvctl holder`.
enum HolderCommands {
  static let noun = CLICommand(
    "holder",
    summary: "List lock holders and waiters, or release a lock",
    .verbs([
      CLICommand(
        "holder list [LOCK]",
        help: """
          Lists the locks in use. Given a LOCK, lists its holders and waiters in order, or
          exits with 3 if there are none.
          """,
        .remote { arguments, target in
          guard let name = arguments.nextIfAny() else { return try await target.run(list) }
          return try await target.run { try await show(name, $0) }
        }
      ),
      CLICommand(
        "holder release LOCK",
        help: """
          Revokes a lock from its holders, along with any locks that they acquired in the
          same request. A command running under 'kvctl lock' is stopped, and writes with
          the old fencing token are rejected. Exits with 3 if the lock isn't held, or 4 if
          all of its holders have changed in the meantime. New holders keep the lock.
          """,
        options: [.yes],
        .remote(release)
      ),
    ])
  )

  private static let maxQueueEntries: UInt32 = 100

  private static func fetchLock(_ name: [UInt8], _ cluster: ClusterClient) async throws -> LockInfo
  {
    guard case .lock(let lock) = try await cluster.inspect(.lock(name, limit: maxQueueEntries))
    else {
      throw RoostError(.incompatible, "unexpected response to lock query")
    }
    return lock
  }

  private static func list(_ cluster: ClusterClient) async throws -> Report {
    var rows = Rows("locks", ["LOCK", "HOLDER", "AGE", "WAITERS", "MAX WAIT", "NEXT"])
    var heldCount: UInt64 = 0
    var waiterCount: UInt64 = 0
    var start: [UInt8] = []
    while case .locks(let page) = try await cluster.inspect(.locks(from: start, limit: 250)),
      let last = page.last
    {
      // Appending a zero byte gives the next possible name.
      start = last.name + [0]
      for summary in page {
        let lock = try await fetchLock(summary.name, cluster)
        heldCount += min(lock.holderCount, 1)
        waiterCount += lock.waiterCount
        let fields: [Field] = [
          .bytes(summary.name), .text(holders(of: lock) ?? "(none)"),
          lock.holders.first.map { .milliseconds($0.age) } ?? .none, .number(lock.waiterCount),
          lock.waiters.map(\.age).max().map(Field.milliseconds) ?? .none,
          lock.waiters.first.map { .bytes($0.label) } ?? .none,
        ]
        rows.add(fields, JSONReport.describe(summary.name, lock))
      }
    }
    var report = Report(rows)
    report.lines = [
      heldCount + waiterCount == 0
        ? "No locks held."
        : "\(HumanFormat.count(heldCount, "lock")) held, \(waiterCount) waiting.\n"
    ]
    return report
  }

  private static func holders(of lock: LockInfo) -> String? {
    let suffix = lock.holderCount > 1 ? " and \(lock.holderCount - 1) more" : ""
    return lock.holders.first.map { Escaping.field($0.label) + suffix }
  }

  private static func show(_ name: [UInt8], _ cluster: ClusterClient) async throws -> Report {
    let lock = try await fetchLock(name, cluster)
    var rows = Rows("claims", ["STATE", "CLIENT", "AGE", "FENCE", "MODE", "SESSION"])
    for entry in lock.holders + lock.waiters {
      rows.add(
        [
          .text(entry.token == 0 ? "waits" : "holds"), .bytes(entry.label),
          .milliseconds(entry.age), entry.token == 0 ? .none : .number(entry.token),
          .text(["exclusive", "shared", "permits"][Int(min(entry.mode, 2))]),
          .text("\(entry.session)"),
        ],
        JSONReport.describe(entry)
      )
    }
    var report = Report(rows)
    report.json = JSONReport.describe(name, lock)
    let omittedCount = lock.waiterCount - min(lock.waiterCount, UInt64(lock.waiters.count))
    if omittedCount > 0 { report.notes = ["and \(HumanFormat.count(omittedCount)) more waiting"] }
    if lock.remainingLockDelay > 0 {
      let delay = Field.milliseconds(lock.remainingLockDelay).displayText
      report.notes.append("lock delay ends in \(delay)")
    }
    guard rows.count > 0 else { throw notHeld(name, details: report.notes) }
    return report
  }

  private static func notHeld(_ name: [UInt8], details: [String] = []) -> Diagnostic {
    let message = "lock \(Escaping.field(name)) is not held"
    return Diagnostic(
      message,
      ExitCode.notFound,
      code: ErrorCode.lockNotHeld.name,
      details: details
    )
  }

  private static func release(_ arguments: inout Arguments, _ target: Target) async throws -> Report
  {
    let name = try arguments.nextBytes("LOCK")
    let lock = try await target.run(requiring: "admin") { try await fetchLock(name, $0) }
    guard let holder = lock.holders.first, let label = holders(of: lock) else {
      throw notHeld(name)
    }
    try arguments.confirm(
      """
      Revoke \(Escaping.field(name)), and any locks acquired with it, from \(label) (held for \
      \(Field.milliseconds(holder.age).displayText)), which may still be working?
      """
    )
    do {
      try await target.run { cluster in
        try await cluster.admin.forceRelease(
          Key(bytes: name),
          through: FencingToken(lock.newestToken)
        )
      }
    } catch let error as RoostError where error.code == .conditionFailed {
      throw Diagnostic(
        "the holders of \(Escaping.field(name)) have changed; nothing was changed",
        ExitCode.checkFailed,
        hint: target.hint("holder list \(Output.shellQuoted(name))")
      )
    } catch let error as RoostError where error.code == .lockNotHeld {
      throw notHeld(name)
    }
    return Report(
      .members(("lock", JSON(bytes: name)), ("released", .bool(true))),
      "Lock revoked. Writes with fencing token \(holder.token) will be rejected."
    )
  }
}

import RoostBase
import RoostCLI
import RoostClient
import RoostReports
import RoostWire

/// Defines `kvctl lock`, which ``LockHolder`` implements.
enum LockCommand {
  static let command = CLICommand(
    name: "lock",
    summary: "Run a command while holding a lock",
    argumentKinds: [.lock],
    help: """
      usage: kvctl lock NAME[,NAME...] [OPTIONS] -- COMMAND ...

      Acquires the lock, runs COMMAND, and releases the lock once COMMAND and all its
      child processes have exited. Multiple locks are acquired atomically.

      COMMAND receives the lock's name in ROOST_LOCK and an increasing fencing token
      in ROOST_TOKEN. This write is rejected once the lock is lost:

        kvctl put KEY VALUE --lock "$ROOST_LOCK" --token "$ROOST_TOKEN"

      If the lock can't be renewed, COMMAND and its children get SIGTERM when a tenth
      of the TTL remains, and SIGKILL before anyone else can acquire the lock. A
      watchdog process enforces this even if kvctl is suspended or killed.

      Exits with COMMAND's exit code, 128 plus the signal that killed it, or:
        120  the lock was lost and COMMAND was stopped
        121  the lock is busy; COMMAND was not started
        122  the request failed or was rejected; COMMAND was not started
        126  COMMAND could not be started
      """,
    options: [
      Option(
        "wait",
        .timeOrZero,
        help: "Maximum time to wait; 0 fails immediately (default: forever, even through outages)"
      ),
      Option("shared", help: "Acquire the lock in shared mode"),
      Option("permits", .text("K/N"), help: "Acquire K of N permits; 1/5 allows five holders"),
      Option(
        "ttl",
        .duration(.seconds(1) ... .seconds(3600), defaultUnit: "s"),
        default: "10s",
        help: "Time until the lock expires if it isn't renewed"
      ),
    ],
    run: { (arguments) async throws(UsageError) in
      let target = try Target(&arguments)
      guard let command = arguments.takeCommand() else {
        let name = arguments.nextIfAny().map { Output.shellQuoted($0) } ?? "NAME"
        throw UsageError("missing command to run", hint: "kvctl lock \(name) -- COMMAND")
      }
      return try await LockHolder.run(&arguments, target, command)
    }
  )
}

/// Implements `kvctl locks`.
enum LocksCommand {
  private static let maxQueueEntries: UInt32 = 100

  static let command = CLICommand(
    name: "locks",
    summary: "List lock holders and waiters",
    argumentKinds: [.lock],
    help: """
      usage: kvctl locks [NAME]

      Lists the locks in use. Given a NAME, lists that lock's holders and waiters in
      order, or exits with 3 if there are none.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let name = arguments.nextIfAny()
    try arguments.finish()
    return await target.run { (cluster) async throws in
      guard let name else { return try await list(cluster, target.format) }
      return try await show(name, cluster, target.format)
    }
  }

  static func fetchLock(_ name: [UInt8], _ cluster: ClusterClient) async throws -> LockInfo {
    let response = try await cluster.inspect(.lock(name, limit: maxQueueEntries))
    guard case .lock(let lock) = response else {
      throw RoostError(.incompatible, "unexpected response to lock query")
    }
    return lock
  }

  private static func list(_ cluster: ClusterClient, _ format: Format) async throws -> Int32 {
    var rows = Rows(["LOCK", "HOLDER", "AGE", "WAITERS", "MAX WAIT", "NEXT"], format)
    var (heldCount, waiterCount) = (0, 0)
    var start: [UInt8] = []
    while case .locks(let page) = try await cluster.inspect(.locks(from: start, limit: 250)),
      let last = page.last
    {
      // Appending a zero byte gives the next possible name.
      start = last.name + [0]
      for summary in page {
        let lock = try await fetchLock(summary.name, cluster)
        heldCount += lock.holderCount > 0 ? 1 : 0
        waiterCount += Int(clamping: lock.waiterCount)
        rows.add(describe(summary.name, lock), JSONReport.describe(summary.name, lock))
      }
    }
    if format == .table {
      Output.line(
        heldCount + waiterCount == 0
          ? "No locks held."
          : "\(heldCount) \(heldCount == 1 ? "lock" : "locks") held, \(waiterCount) waiting.\n"
      )
    }
    rows.finish("locks")
    return ExitCode.success
  }

  private static func describe(_ name: [UInt8], _ lock: LockInfo) -> [Field] {
    let suffix = lock.holderCount > 1 ? " and \(lock.holderCount - 1) more" : ""
    let holder = lock.holders.first.map { Escaping.field($0.label) + suffix } ?? "(none)"
    let longestWait = lock.waiters.map(\.age).max()
    return [
      .bytes(name), .text(holder), lock.holders.first.map { .milliseconds($0.age) } ?? .none,
      .number(lock.waiterCount), longestWait.map { .milliseconds($0) } ?? .none,
      lock.waiters.first.map { .bytes($0.label) } ?? .none,
    ]
  }

  private static func show(
    _ name: [UInt8],
    _ cluster: ClusterClient,
    _ format: Format
  ) async throws -> Int32 {
    let lock = try await fetchLock(name, cluster)
    guard format != .json else {
      Output.line(JSONReport.describe(name, lock))
      return lock.holderCount + lock.waiterCount > 0 ? ExitCode.success : ExitCode.notFound
    }
    var rows = Rows(["STATE", "CLIENT", "AGE", "TOKEN", "MODE", "SESSION"], format)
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
    rows.finish("claims")
    let omittedCount = lock.waiterCount - min(lock.waiterCount, UInt64(lock.waiters.count))
    if omittedCount > 0 { Diagnostic.note("and \(HumanFormat.count(omittedCount)) more waiting") }
    if lock.remainingLockDelay > 0 {
      Diagnostic.note("lock delay ends in \(HumanFormat.time(lock.remainingLockDelay * 1_000_000))")
    }
    guard rows.count == 0 else { return ExitCode.success }
    Diagnostic.note("lock \(Escaping.field(name)) is not held")
    return ExitCode.notFound
  }
}

extension Field {
  static func milliseconds(_ count: UInt64) -> Field {
    .time(count.multipliedReportingOverflow(by: 1_000_000).partialValue)
  }
}

/// Implements `kvctl unlock`.
enum UnlockCommand {
  static let command = CLICommand(
    name: "unlock",
    summary: "Forcibly release a lock",
    argumentKinds: [.lock],
    help: """
      usage: kvctl unlock NAME [-y]

      Revokes a lock from its holder. A command running under 'kvctl lock' is stopped,
      and writes with the old fencing token are rejected. Exits with 3 if the lock
      isn't held.
      """,
    options: [.yes],
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let assumeYes = arguments.flag("yes")
    let name = try arguments.nextBytes("NAME")
    try arguments.finish()
    var lock: LockInfo?
    let code = await target.run(requiring: "admin") { (cluster) async throws in
      lock = try await LocksCommand.fetchLock(name, cluster)
      return ExitCode.success
    }
    guard let lock else { return code }
    guard let holder = lock.holders.first else {
      Diagnostic.note("lock \(Escaping.field(name)) is not held")
      return ExitCode.notFound
    }
    let holderLabel = Escaping.field(holder.label)
    let holdDuration = HumanFormat.time(holder.age * 1_000_000)
    let prompt = "Revoke the lock from \(holderLabel) (held for \(holdDuration))?"
    guard try ConfirmationPrompt.confirm(prompt, assumeYes: assumeYes) else {
      return ExitCode.checkFailed
    }
    return await target.run { (cluster) async throws in
      do {
        try await cluster.admin.forceRelease(Key(bytes: name))
      } catch let error as RoostError where error.code == .lockNotHeld {
        Diagnostic.note("lock \(Escaping.field(name)) is no longer held")
        return ExitCode.notFound
      }
      let token = HumanFormat.count(holder.token)
      Diagnostic.note(
        "Lock revoked. Writes by \(holderLabel) with fencing token \(token) will be rejected."
      )
      return ExitCode.success
    }
  }
}

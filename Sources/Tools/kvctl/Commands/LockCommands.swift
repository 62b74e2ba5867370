import RoostCLI
import RoostClient
import RoostReports
import RoostWire

/// Implements `kvctl lock`; ``LockHolder`` does the work.
enum LockCommand {
  static let command = CLICommand(
    name: "lock",
    summary: "Run a command while holding a lock",
    words: [.lock],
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
        throw UsageError("lock needs a command to run", hint: "kvctl lock \(name) -- COMMAND")
      }
      return try await LockHolder.run(&arguments, target, command)
    }
  )
}

/// Implements `kvctl locks`.
enum LocksCommand {
  private static let claimLimit: UInt32 = 100

  static let command = CLICommand(
    name: "locks",
    summary: "List lock holders and waiters",
    words: [.lock],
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

  static func lock(_ name: [UInt8], _ cluster: Cluster) async throws -> LockInfo {
    let answer = try await cluster.inspect(.lock(name, limit: claimLimit))
    guard case .lock(let lock) = answer else {
      throw ClientError(.incompatible, "the answer does not fit the question")
    }
    return lock
  }

  private static func list(_ cluster: Cluster, _ format: Format) async throws -> Int32 {
    var rows = Rows(["LOCK", "HELD BY", "FOR", "WAITING", "LONGEST", "NEXT"], format)
    var (held, waiting) = (0, 0)
    var start: [UInt8] = []
    while case .locks(let page) = try await cluster.inspect(.locks(from: start, limit: 250)),
      let last = page.last
    {
      // The name behind the last one is that with one more byte.
      start = last.name + [0]
      for summary in page {
        let lock = try await lock(summary.name, cluster)
        held += lock.holderCount > 0 ? 1 : 0
        waiting += Int(clamping: lock.waiterCount)
        rows.add(describe(summary.name, lock), JSONReport.describe(summary.name, lock))
      }
    }
    if format == .table {
      Output.line(
        held + waiting == 0
          ? "No lock is held."
          : "\(held) \(held == 1 ? "lock" : "locks") held, \(waiting) waiting.\n"
      )
    }
    rows.finish("locks")
    return ExitCode.success
  }

  private static func describe(_ name: [UInt8], _ lock: LockInfo) -> [Field] {
    let more = lock.holderCount > 1 ? " and \(lock.holderCount - 1) more" : ""
    let holder = lock.holders.first.map { Escaping.field($0.label) + more } ?? "nobody"
    let longest = lock.waiters.map(\.age).max()
    return [
      .bytes(name), .text(holder), lock.holders.first.map { .milliseconds($0.age) } ?? .none,
      .number(lock.waiterCount), longest.map { .milliseconds($0) } ?? .none,
      lock.waiters.first.map { .bytes($0.label) } ?? .none,
    ]
  }

  private static func show(
    _ name: [UInt8],
    _ cluster: Cluster,
    _ format: Format
  ) async throws -> Int32 {
    let lock = try await lock(name, cluster)
    guard format != .json else {
      Output.line(JSONReport.describe(name, lock))
      return lock.holderCount + lock.waiterCount > 0 ? ExitCode.success : ExitCode.notFound
    }
    var rows = Rows(["STATE", "WHO", "FOR", "TOKEN", "MODE", "SESSION"], format)
    for claim in lock.holders + lock.waiters {
      rows.add(
        [
          .text(claim.token == 0 ? "waits" : "holds"), .bytes(claim.label),
          .milliseconds(claim.age), claim.token == 0 ? .none : .number(claim.token),
          .text(["exclusive", "shared", "permits"][Int(min(claim.mode, 2))]),
          .text("\(claim.session)"),
        ],
        JSONReport.describe(claim)
      )
    }
    rows.finish("claims")
    let more = lock.waiterCount - min(lock.waiterCount, UInt64(lock.waiters.count))
    if more > 0 { Diagnostic.note("and \(HumanFormat.count(more)) more wait") }
    if lock.remainingLockDelay > 0 {
      Diagnostic.note("it rests for \(HumanFormat.time(lock.remainingLockDelay * 1_000_000))")
    }
    guard rows.count == 0 else { return ExitCode.success }
    Diagnostic.note("nobody holds \(Escaping.field(name))")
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
    words: [.lock],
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
    let isSure = arguments.flag("yes")
    let name = try arguments.nextBytes("NAME")
    try arguments.finish()
    var lock: LockInfo?
    let code = await target.run { (cluster) async throws in
      lock = try await LocksCommand.lock(name, cluster)
      return ExitCode.success
    }
    guard let lock else { return code }
    guard let holder = lock.holders.first else {
      Diagnostic.note("nobody holds \(Escaping.field(name))")
      return ExitCode.notFound
    }
    let who = Escaping.field(holder.label)
    let time = HumanFormat.time(holder.age * 1_000_000)
    let question = "Take it from \(who), which has held it for \(time)?"
    guard try ConfirmationPrompt.confirm(question, assumeYes: isSure) else { return ExitCode.no }
    return await target.run { (cluster) async throws in
      do {
        try await cluster.admin.forceRelease(Key(bytes: name))
      } catch let error as ClientError where error.code == .lockNotHeld {
        Diagnostic.note("nobody holds \(Escaping.field(name)) any more")
        return ExitCode.notFound
      }
      let token = HumanFormat.count(holder.token)
      Diagnostic.note("Free. What \(who) still writes under token \(token) is refused.")
      return ExitCode.success
    }
  }
}

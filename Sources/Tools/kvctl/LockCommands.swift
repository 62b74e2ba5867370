import RoostClient
import RoostReports
import RoostWire

/// Implements `kvctl lock`; ``LockHolder`` does the work.
enum LockCommand {
  static let command = Command(
    name: "lock",
    summary: "run a command while no other machine does",
    words: [.lock],
    help: """
      usage: kvctl lock NAME[,NAME...] [OPTIONS] -- COMMAND ...

      Waits for the lock NAME, runs COMMAND while it holds it, and gives it back.
      Several names are taken all or none. While it waits it says for whom.

        --wait TIME      how long to wait; 0 does not wait. Without it as long as it
                         takes, also through outages of the cluster
        --shared         together with others who say --shared
        --permits K/N    K of N permits, such as 1/5: at most five at a time
        --ttl TIME       how long the lock stays after the last sign of life (10s)

      COMMAND finds in its environment ROOST_LOCK, the name, and ROOST_TOKEN, a number
      greater than that of every holder before. This write is refused once the lock is
      lost:

        kvctl put KEY VALUE --lock "$ROOST_LOCK" --token "$ROOST_TOKEN"

      If the lock can't be renewed, COMMAND gets SIGTERM a tenth of the ttl before the
      lock ends, and SIGKILL before another can have it, with all that it has started.
      A second process sees to that, even while kvctl itself is frozen or killed. The
      lock also stays for as long as something that COMMAND has started still runs.

      Exit code: that of COMMAND, 128 and its number if a signal ended it, 126 if it
      can't be started, or
        120  the lock was lost, and COMMAND was stopped
        121  others hold the lock; COMMAND was not started
        122  the cluster could not be asked, or refused; COMMAND was not started
      """,
    run: { (arguments) async throws(UsageError) in
      let target = try Target(&arguments)
      guard let command = arguments.takeCommand() else {
        let name = arguments.nextIfAny().map { Output.pasted($0) } ?? "NAME"
        throw UsageError("lock needs a command to run", hint: "kvctl lock \(name) -- COMMAND")
      }
      return try await LockHolder.run(&arguments, target, command)
    }
  )
}

/// Implements `kvctl locks`.
enum LocksCommand {
  private static let claimLimit: UInt32 = 100

  static let command = Command(
    name: "locks",
    summary: "who holds which lock, and who waits",
    words: [.lock],
    help: """
      usage: kvctl locks [NAME]

      Lists the locks that are in use: who holds each and for how long, how many wait,
      and who is next. With NAME: everybody who holds that lock or waits for it, in
      their order. Exit code 3: nobody does.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let name = arguments.nextIfAny()
    try arguments.finish("locks")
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
    return ExitCode.done
  }

  private static func describe(_ name: [UInt8], _ lock: LockInfo) -> [Field] {
    let more = lock.holderCount > 1 ? " and \(lock.holderCount - 1) more" : ""
    let holder = lock.holders.first.map { Output.field($0.label) + more } ?? "nobody"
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
      return lock.holderCount + lock.waiterCount > 0 ? ExitCode.done : ExitCode.notFound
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
    if more > 0 { Complaint.say("and \(Wording.count(more)) more wait") }
    if lock.rests > 0 { Complaint.say("it rests for \(Wording.time(lock.rests * 1_000_000))") }
    guard rows.count == 0 else { return ExitCode.done }
    Complaint.say("nobody holds \(Output.field(name))")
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
  static let command = Command(
    name: "unlock",
    summary: "take a lock away from its holder",
    words: [.lock],
    help: """
      usage: kvctl unlock NAME [-y]

      Takes a lock away from whoever holds it. A command that kvctl lock runs under it
      is stopped, and what is still written under the old token is refused. Exit code
      3: nobody holds it.

        -y, --yes        don't ask
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let isSure = try arguments.flag("yes")
    let name = try arguments.nextBytes("NAME", of: "unlock")
    try arguments.finish("unlock")
    var lock: LockInfo?
    let code = await target.run { (cluster) async throws in
      lock = try await LocksCommand.lock(name, cluster)
      return ExitCode.done
    }
    guard let lock else { return code }
    guard let holder = lock.holders.first else {
      Complaint.say("nobody holds \(Output.field(name))")
      return ExitCode.notFound
    }
    let who = Output.field(holder.label)
    let time = Wording.time(holder.age * 1_000_000)
    let question = "Take it from \(who), which has held it for \(time)?"
    guard try Question.confirm(question, isAnswered: isSure) else { return ExitCode.no }
    return await target.run { (cluster) async throws in
      do {
        try await cluster.admin.forceRelease(Key(bytes: name))
      } catch let error as ClientError where error.code == .lockNotHeld {
        Complaint.say("nobody holds \(Output.field(name)) any more")
        return ExitCode.notFound
      }
      let token = Wording.count(holder.token)
      Complaint.say("Free. What \(who) still writes under token \(token) is refused.")
      return ExitCode.done
    }
  }
}

import RoostCLI
import RoostClient
import RoostPlatform

/// Implements `kvctl lock NAME -- COMMAND`.
///
/// It acquires and renews the lock, and sends each new validity deadline to a ``LockWatchdog``.
actor LockHolder {
  private let cluster: ClusterClient
  private let gracePeriod: Duration
  private let pipe: NumberPipe
  private var acquireTask: Task<Grant?, any Error>?
  /// The termination signal that was received, if any.
  private var stopSignal: Int32?

  private init(_ cluster: ClusterClient, gracePeriod: Duration) throws(SystemError) {
    self.cluster = cluster
    self.gracePeriod = gracePeriod
    pipe = try NumberPipe()
  }

  static func run(
    _ arguments: inout Arguments,
    _ target: Target,
    _ command: [[UInt8]]
  ) async throws(UsageError) -> Int32 {
    let isShared = arguments.flag("shared")
    let permits = try arguments.value(of: "permits")
    let ttl = try arguments.duration("ttl")
    let timeout = try arguments.time(of: "wait")
    let names = try arguments.nextBytes("NAME").split(separator: UInt8(ascii: ","))
    try arguments.finish()
    guard !command.isEmpty, !names.isEmpty else {
      throw UsageError("missing lock name or command", hint: "kvctl lock NAME -- COMMAND")
    }
    var locks: [LockTarget] = []
    for name in names {
      locks.append(try parseLock(Key(bytes: Array(name)), isShared: isShared, permits: permits))
    }
    let program = String(decoding: command[0], as: UTF8.self)
    let sessionTarget = target.with {
      $0.sessionLifetime = ttl
      $0.label = "\(Process.hostName) \(Process.id) \(program)"
    }
    return await hold(sessionTarget, locks, timeout, command, gracePeriod: ttl / 10)
  }

  private static func parseLock(
    _ name: Key,
    isShared: Bool,
    permits: String?
  ) throws(UsageError) -> LockTarget {
    guard let permits else { return isShared ? .shared(name) : .exclusive(name) }
    let numbers = permits.split(separator: "/").compactMap { Int($0) }
    guard !isShared, numbers.count == 2, (1...max(1, numbers[1])).contains(numbers[0]) else {
      throw UsageError(
        "invalid --permits '\(permits)': expected K/N (such as 1/5) without --shared"
      )
    }
    return .permits(numbers[0], of: numbers[1], name)
  }

  private static func hold(
    _ target: Target,
    _ locks: [LockTarget],
    _ timeout: Duration?,
    _ command: [[UInt8]],
    gracePeriod: Duration
  ) async -> Int32 {
    do {
      try Signals.installHandlers()
      let cluster = try ClusterClient(target.configuration)
      let holder = try LockHolder(cluster, gracePeriod: gracePeriod)
      let signalTask = Task { await holder.handleSignal(named: await Signals.waitForTermination()) }
      defer { signalTask.cancel() }
      let code = try await holder.run(locks, timeout, command)
      await cluster.close()
      return code
    } catch let error as RoostError where error.code == .deadlock {
      Diagnostic("cannot acquire the lock: \(error)", details: ["the command was not started"])
        .emit(asJSON: false)
      return ExitCode.lockBusy
    } catch let error as RoostError {
      return exitCode(for: error, target)
    } catch {
      Diagnostic("\(error)").emit(asJSON: false)
      return ExitCode.notStarted
    }
  }

  private static func exitCode(for error: RoostError, _ target: Target) -> Int32 {
    let code = target.report(error)
    return code == ExitCode.usage ? code : ExitCode.notLocked
  }

  private func handleSignal(named name: String) {
    let signalNumber: Int32 = name == "SIGINT" ? 2 : 15
    stopSignal = signalNumber
    acquireTask?.cancel()
    pipe.send(UInt64(signalNumber))
  }

  private func run(
    _ locks: [LockTarget],
    _ timeout: Duration?,
    _ command: [[UInt8]]
  ) async throws -> Int32 {
    let waiter = LockWaitReporter(cluster, locks.map(\.name))
    let acquireTask = Task { try await waiter.acquire(locks, timeout) }
    self.acquireTask = acquireTask
    let result: Grant?
    do {
      result = try await acquireTask.value
    } catch {
      // Closing the session releases any lock that was granted in the meantime.
      await cluster.close()
      if let stopSignal { return 128 + stopSignal }
      throw error
    }
    if let stopSignal { return 128 + stopSignal }
    guard let grant = result else {
      Diagnostic.note("the lock is busy; the command was not started")
      return ExitCode.lockBusy
    }
    let code = try await runWithWatchdog(command, grant)
    let wasHeld = try? await cluster.release(grant)
    if code < ExitCode.lockLost, wasHeld == false {
      Diagnostic("the lock was lost before the command exited").emit(asJSON: false)
      return ExitCode.lockLost
    }
    return code
  }

  private func runWithWatchdog(_ command: [[UInt8]], _ grant: Grant) async throws -> Int32 {
    guard let deadline = await cluster.validityDeadline(grant) else {
      Diagnostic("the lock was lost before the command was started").emit(asJSON: false)
      return ExitCode.lockLost
    }
    let name = grant.locks.map(\.bytes).joined(separator: [UInt8(ascii: ",")])
    let timingArguments = [deadline, UInt64(gracePeriod.milliseconds)].map { Array("\($0)".utf8) }
    let watchdogArguments = [Process.executablePath, LockWatchdog.flag] + timingArguments
    let process = try ChildProcess(
      watchdogArguments + [Array(name), Array("\(grant.token)".utf8), Array("--".utf8)] + command,
      inOwnGroup: false,
      passing: pipe.readingDescriptor
    )
    let deadlineTask = Task { await sendDeadlines(grant, from: deadline) }
    let lossTask = Task { await reportLoss(of: grant) }
    let code = await process.waitForExit()
    deadlineTask.cancel()
    lossTask.cancel()
    return code
  }

  /// Sends the lock's validity deadline to the watchdog whenever a renewal extends it.
  private func sendDeadlines(_ grant: Grant, from initialDeadline: UInt64) async {
    var lastDeadline = initialDeadline
    while !Task.isCancelled {
      if let deadline = await cluster.validityDeadline(grant), deadline > lastDeadline {
        lastDeadline = deadline
        pipe.send(deadline)
      }
      try? await Task.sleep(for: gracePeriod / 2)
    }
  }

  private func reportLoss(of grant: Grant) async {
    guard let loss = await cluster.loss(of: grant) else { return }
    Diagnostic("the lock was lost: \(loss)").emit(asJSON: false)
    pipe.send(0)
  }
}

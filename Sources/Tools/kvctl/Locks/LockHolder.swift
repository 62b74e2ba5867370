import RoostCLI
import RoostClient
import RoostPlatform

/// Implements `kvctl lock NAME -- COMMAND`: takes the lock, renews it, and tells a ``LockWatchdog`` until when it is surely held.
actor LockHolder {
  private let cluster: Cluster
  private let lead: Duration
  private let pipe: NumberPipe
  private var acquiring: Task<Grant?, any Error>?
  /// The signal that asked for an end.
  private var stop: Int32?

  private init(_ cluster: Cluster, lead: Duration) throws(SystemError) {
    self.cluster = cluster
    self.lead = lead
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
      throw UsageError("lock needs a name and a command", hint: "kvctl lock NAME -- COMMAND")
    }
    var wants: [Lock] = []
    for name in names {
      wants.append(try parseLock(Key(bytes: Array(name)), isShared: isShared, permits: permits))
    }
    let program = String(decoding: command[0], as: UTF8.self)
    let holder = target.with {
      $0.sessionLifetime = ttl
      $0.label = "\(Process.host) \(Process.id) \(program)"
    }
    return await hold(holder, wants, timeout, command, lead: ttl / 10)
  }

  private static func parseLock(
    _ name: Key,
    isShared: Bool,
    permits: String?
  ) throws(UsageError) -> Lock {
    guard let permits else { return isShared ? .shared(name) : .exclusive(name) }
    let numbers = permits.split(separator: "/").compactMap { Int($0) }
    guard !isShared, numbers.count == 2, (1...max(1, numbers[1])).contains(numbers[0]) else {
      throw UsageError("--permits takes K/N, such as 1/5: one of five; and no --shared")
    }
    return .permits(numbers[0], of: numbers[1], name)
  }

  private static func hold(
    _ target: Target,
    _ wants: [Lock],
    _ timeout: Duration?,
    _ command: [[UInt8]],
    lead: Duration
  ) async -> Int32 {
    do {
      try Signals.installHandlers()
      let cluster = try Cluster(target.configuration)
      let holder = try LockHolder(cluster, lead: lead)
      let signals = Task { await holder.stop(by: await Signals.nextStop()) }
      defer { signals.cancel() }
      let code = try await holder.run(wants, timeout, command)
      await cluster.close()
      return code
    } catch let error as ClientError where error.code == .deadlock {
      Diagnostic("this would wait for ever: \(error)", details: ["the command was not started"])
        .emit(asJSON: false)
      return ExitCode.lockBusy
    } catch let error as ClientError {
      return exitCode(for: error, target)
    } catch {
      Diagnostic("\(error)").emit(asJSON: false)
      return ExitCode.notStarted
    }
  }

  private static func exitCode(for error: ClientError, _ target: Target) -> Int32 {
    let code = target.report(error)
    return code == ExitCode.usage ? code : ExitCode.notLocked
  }

  private func stop(by name: String) {
    let number: Int32 = name == "SIGINT" ? 2 : 15
    stop = number
    acquiring?.cancel()
    pipe.send(UInt64(number))
  }

  private func run(
    _ wants: [Lock],
    _ timeout: Duration?,
    _ command: [[UInt8]]
  ) async throws -> Int32 {
    let queue = LockWaitReporter(cluster, wants.map(\.name))
    let acquiring = Task { try await queue.acquire(wants, timeout) }
    self.acquiring = acquiring
    let answer: Grant?
    do {
      answer = try await acquiring.value
    } catch {
      // Closing the session takes back whatever the cluster may have granted.
      await cluster.close()
      if let stop { return 128 + stop }
      throw error
    }
    if let stop { return 128 + stop }
    guard let grant = answer else {
      Diagnostic.note("others hold the lock; the command was not started")
      return ExitCode.lockBusy
    }
    let code = try await runGuarded(command, grant)
    let wasHeld = try? await cluster.release(grant)
    if code < ExitCode.lockLost, wasHeld == false {
      Diagnostic("the lock was lost before the command had ended").emit(asJSON: false)
      return ExitCode.lockLost
    }
    return code
  }

  private func runGuarded(_ command: [[UInt8]], _ grant: Grant) async throws -> Int32 {
    guard let until = await cluster.validityDeadline(grant) else {
      Diagnostic("the lock was lost before the command was started").emit(asJSON: false)
      return ExitCode.lockLost
    }
    let name = grant.locks.map(\.bytes).joined(separator: [UInt8(ascii: ",")])
    let numbers = [until, UInt64(lead.milliseconds)].map { Array("\($0)".utf8) }
    let guardian = [Process.program, LockWatchdog.word] + numbers
    let process = try ChildProcess(
      guardian + [Array(name), Array("\(grant.token)".utf8), Array("--".utf8)] + command,
      inOwnGroup: false,
      passing: pipe.readingDescriptor
    )
    let feeding = Task { await sendDeadlines(grant, from: until) }
    let watching = Task { await reportLoss(of: grant) }
    let code = await process.waitForExit()
    feeding.cancel()
    watching.cancel()
    return code
  }

  /// Tells the guard each time that the lock is proven to be held longer.
  private func sendDeadlines(_ grant: Grant, from first: UInt64) async {
    var last = first
    while !Task.isCancelled {
      if let until = await cluster.validityDeadline(grant), until > last {
        last = until
        pipe.send(until)
      }
      try? await Task.sleep(for: lead / 2)
    }
  }

  private func reportLoss(of grant: Grant) async {
    guard let loss = await cluster.loss(of: grant) else { return }
    Diagnostic("the lock was lost: \(loss)").emit(asJSON: false)
    pipe.send(0)
  }
}

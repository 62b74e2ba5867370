package import RoostPlatform
import RoostCSystem
import RoostLibc
import Synchronization

/// A spawned child process, which is reaped on a background thread.
package final class ChildProcess: Sendable {
  package let id: Int32
  private let isGroupLeader: Bool
  private let awaitsOrphans: Bool
  /// Whether the child has exited but some of its descendants are still running.
  private let hasOrphans = Atomic<Bool>(false)
  private let exitEvent: Signal
  /// The wait status, with the high bit set once the child has exited.
  private let status = Atomic<UInt64>(0)

  /// Spawns an executable, searching for it in `PATH`.
  ///
  /// - Parameters:
  ///   - command: The executable name, followed by its arguments.
  ///   - inOwnGroup: Whether to create a process group, so that the child and its descendants can
  ///     be signaled together.
  ///   - environment: The variables to set for the child, or to remove if the value is `nil`.
  ///   - awaitsOrphans: Whether to also wait for all descendants, including those that left the
  ///     process group. If `true`, this process must have no other children.
  ///   - terminal: The terminal to share with the child, which must be in its own group.
  /// - Throws: `SystemError` if the executable isn't found or the system is out of resources.
  package init(
    _ command: [[UInt8]],
    inOwnGroup: Bool,
    environment: [String: [UInt8]?] = [:],
    awaitingOrphans awaitsOrphans: Bool = false,
    sharing terminal: SharedTerminal? = nil
  ) throws(SystemError) {
    precondition(!command.isEmpty, "command must not be empty")
    exitEvent = try Signal()
    isGroupLeader = inOwnGroup
    self.awaitsOrphans = awaitsOrphans
    if awaitsOrphans, roost_adopt_orphans() != 0 { throw SystemError("adopt orphans") }
    // If this process inherited an ignored SIGCHLD, the kernel would discard the exit status.
    RoostLibc.signal(SIGCHLD, SIG_DFL)
    let variables = Process.environmentEntries(applying: environment)
    id = try Self.spawn(command, variables, inOwnGroup: inOwnGroup)
    terminal?.didStart(id)
    let observer = terminal?.observer
    try Thread.start(named: "roost-child") { self.reap(observer) }
  }

  /// Spawns an executable with string arguments.
  package convenience init(_ command: [String], inOwnGroup: Bool) throws(SystemError) {
    try self.init(command.map { Array($0.utf8) }, inOwnGroup: inOwnGroup)
  }

  /// Replaces this process's standard input, which children inherit, with a file that has `bytes`.
  ///
  /// With a pipe, a child would mistake this process's death for the end of the bytes.
  package static func setInput(_ bytes: [UInt8]) throws(SystemError) {
    let fd = roost_anonymous_file()
    guard fd >= 0 else { throw SystemError("create the command's input") }
    defer { if fd != STDIN_FILENO { close(fd) } }
    // SAFETY: `pwrite` reads at most the array's length.
    guard unsafe pwrite(fd, bytes, bytes.count, 0) == bytes.count, dup2(fd, STDIN_FILENO) >= 0
    else { throw SystemError("write the command's input") }
  }

  private static func spawn(
    _ command: [[UInt8]],
    _ variables: [[UInt8]],
    inOwnGroup: Bool
  ) throws(SystemError) -> Int32 {
    var id: Int32 = 0
    // SAFETY: The duplicated strings outlive the spawn call and are freed exactly once.
    let strings = unsafe (command + variables).map { string in
      unsafe (string + [0]).withUnsafeBytes { bytes in
        unsafe bytes.assumingMemoryBound(to: CChar.self).baseAddress.flatMap { unsafe strdup($0) }
      }
    }
    defer { for index in unsafe strings.indices { unsafe free(strings[index]) } }
    guard unsafe !strings.contains(nil) else { throw SystemError("spawn process") }
    // SAFETY: Both arrays end with a null pointer.
    let code = unsafe roost_spawn(
      Array(strings[..<command.count]) + [nil],
      Array(strings[command.count...]) + [nil],
      inOwnGroup ? 1 : 0,
      &id
    )
    guard code == 0 else {
      throw SystemError("cannot run \(String(decoding: command[0], as: UTF8.self))", errno: code)
    }
    return id
  }

  private func reap(_ observer: SignalObserver?) {
    var status: Int32 = 0
    while true {
      // SAFETY: `waitpid` writes a single `Int32` to `status`.
      let result = unsafe waitpid(awaitsOrphans ? -1 : id, &status, WUNTRACED)
      // Adopted orphans are reaped too, or a long-running child would accumulate zombies.
      if result < 0 ? errno == EINTR : result != id { continue }
      guard result == id, status & 0xFF == 0x7F else { break }
      // Resume a child that was stopped by Ctrl-Z. The child still owns the terminal, so the user
      // would have no way to resume it.
      if status >> 8 == SIGTSTP { signal(SIGCONT) }
      // This must come second, because SIGCONT discards the observer's pending stop signals.
      if status >> 8 != SIGSTOP { observer?.report(status >> 8) }
    }
    if awaitsOrphans { waitForOrphans(observer) } else { observer?.finish() }
    self.status.store(1 << 63 | UInt64(UInt32(bitPattern: status)), ordering: .releasing)
    exitEvent.raise()
  }

  private func waitForOrphans(_ observer: SignalObserver?) {
    hasOrphans.store(true, ordering: .relaxed)
    defer { hasOrphans.store(false, ordering: .relaxed) }
    if let observer {
      // Orphans share the terminal too, so the observer is the last child to exit.
      while Self.children().contains(where: { $0 != observer.id }) {
        waitpid(-1, nil, 0)
        // Listing the children after each exit would take quadratic time.
        while waitpid(-1, nil, WNOHANG) > 0 {}
      }
      observer.finish()
    }
    while waitpid(-1, nil, 0) >= 0 || errno == EINTR {}
    waitForProcessGroup()
  }

  #if canImport(Darwin)
  /// Polls until the process group is empty, because macOS reparents orphans to PID 1.
  private func waitForProcessGroup() {
    while isGroupLeader, RoostLibc.kill(-id, 0) == 0 { usleep(50_000) }
  }
  #else
  /// Does nothing, because Linux reparents orphans to this process, which has already reaped them.
  private func waitForProcessGroup() {}
  #endif

  /// Whether the child has exited but some of its descendants are still running.
  package var hasRunningOrphans: Bool { hasOrphans.load(ordering: .relaxed) }

  /// A descriptor that becomes readable when the child exits.
  package var descriptor: Int32 { exitEvent.descriptor }

  /// The child's exit code, or `nil` if it is still running.
  ///
  /// If a signal terminated the child, the code is 128 plus the signal number.
  package var exitCode: Int32? {
    let status = status.load(ordering: .acquiring)
    guard status >> 63 == 1 else { return nil }
    let signal = Int32(status & 0x7F)
    return signal == 0 ? Int32(status >> 8 & 0xFF) : 128 + signal
  }

  /// Whether SIGINT has terminated the child.
  var wasInterrupted: Bool { status.load(ordering: .acquiring) & 0x7F == UInt64(SIGINT) }

  /// Waits on a dedicated thread for the child to exit and returns its exit code.
  package func waitForExit() async -> Int32 {
    await withCheckedContinuation { continuation in
      do throws(SystemError) {
        try Thread.start(named: "roost-wait") {
          while self.exitCode == nil { self.exitEvent.wait() }
          continuation.resume(returning: self.exitCode ?? 0)
        }
      } catch {
        preconditionFailure("failed to start the child wait thread: \(error)")
      }
    }
  }

  /// Sends a signal to the child, or to its entire process group if it has its own.
  package func signal(_ signalNumber: Int32) {
    RoostLibc.kill(isGroupLeader ? -id : id, signalNumber)
  }

  /// Sends a signal to the child, but not to its descendants.
  package func signalOnlyChild(_ signalNumber: Int32) {
    // Once the child has been reaped, another process may get its ID.
    if !hasRunningOrphans, exitCode == nil { RoostLibc.kill(id, signalNumber) }
  }

  /// Sends SIGTERM or another signal, followed by SIGCONT in case the child is stopped.
  package func terminate(with signalNumber: Int32? = nil) {
    signal(signalNumber ?? SIGTERM)
    signal(SIGCONT)
  }

  /// Sends SIGKILL to the child and any adopted orphans.
  package func kill() {
    signal(SIGKILL)
    guard awaitsOrphans else { return }
    for child in Self.children() { RoostLibc.kill(child, SIGKILL) }
  }

  /// Returns the PIDs of this process's children, or an empty array if `/proc` is unavailable.
  private static func children() -> [Int32] {
    guard let tasks = try? Directory(at: "/proc/self/task").names() else { return [] }
    return tasks.flatMap { task in
      let path = Array("/proc/self/task/\(task)/children".utf8)
      let text = (try? WholeFile.read(path, limit: 1 << 20)) ?? nil
      return (text ?? []).split(separator: UInt8(ascii: " ")).compactMap {
        Int32(String(decoding: $0, as: UTF8.self))
      }
    }
  }
}

package import RoostPlatform
import RoostCSystem
import RoostLibc
import Synchronization

/// A program that this process has started, and waits for.
package final class ChildProcess: Sendable {
  /// The descriptor under which a child finds what it was passed.
  package static let passedDescriptor: Int32 = 3

  private let id: Int32
  private let hasItsOwnGroup: Bool
  private let awaitsOrphans: Bool
  /// Whether the program has ended, and others that it has started have not.
  private let hasOrphans = Atomic<Bool>(false)
  private let ended: Signal
  /// The wait status, and in the highest bit whether there is one.
  private let status = Atomic<UInt64>(0)

  /// Starts a program, which is looked for on the PATH.
  ///
  /// - Parameters:
  ///   - words: Its name and its arguments.
  ///   - inOwnGroup: Whether it begins a process group of its own, so that it can be signalled with all its children.
  ///   - passed: A descriptor that it finds as ``passedDescriptor``.
  ///   - awaitsOrphans: Whether it has ended only when all have that it has started, wherever they went. This process
  ///     must have no other children then.
  /// - Throws: What the system says when there is no such program, or no room for it.
  package init(
    _ words: [[UInt8]],
    inOwnGroup: Bool,
    passing passed: Int32? = nil,
    awaitingOrphans awaitsOrphans: Bool = false
  ) throws(SystemError) {
    precondition(!words.isEmpty, "a program has a name")
    ended = try Signal()
    hasItsOwnGroup = inOwnGroup
    self.awaitsOrphans = awaitsOrphans
    if awaitsOrphans, roost_adopt_orphans() != 0 { throw SystemError("adopt orphans") }
    id = try Self.spawn(words, inOwnGroup: inOwnGroup, passing: passed)
    try Thread.start(named: "roost-child") { self.reap() }
  }

  /// Starts a program whose arguments are text.
  package convenience init(_ words: [String], inOwnGroup: Bool) throws(SystemError) {
    try self.init(words.map { Array($0.utf8) }, inOwnGroup: inOwnGroup)
  }

  private static func spawn(
    _ words: [[UInt8]],
    inOwnGroup: Bool,
    passing passed: Int32?
  ) throws(SystemError) -> Int32 {
    var id: Int32 = 0
    // SAFETY: the strings live until the call has returned, and are freed once.
    var arguments = unsafe words.map { word in
      unsafe (word + [0]).withUnsafeBytes { bytes in
        unsafe bytes.assumingMemoryBound(to: CChar.self).baseAddress.flatMap { unsafe strdup($0) }
      }
    }
    unsafe arguments.append(nil)
    defer { for place in words.indices { unsafe free(arguments[place]) } }
    guard unsafe arguments[0] != nil else { throw SystemError("start a program") }
    let group: Int32 = inOwnGroup ? 1 : 0
    let code = unsafe roost_spawn(&arguments, group, passed ?? -1, passedDescriptor, &id)
    guard code == 0 else {
      throw SystemError("start \(String(decoding: words[0], as: UTF8.self))", errno: code)
    }
    return id
  }

  private func reap() {
    var status: Int32 = 0
    while true {
      // SAFETY: the call fills one Int32.
      let result = unsafe waitpid(id, &status, WUNTRACED)
      if result < 0, errno == EINTR { continue }
      guard result == id, status & 0xFF == 0x7F else { break }
      // A terminal's Ctrl-Z would leave it in front and asleep, and nobody could wake it.
      if status >> 8 == SIGTSTP { signal(SIGCONT) }
    }
    if awaitsOrphans { waitForOrphans() }
    self.status.store(1 << 63 | UInt64(UInt32(bitPattern: status)), ordering: .releasing)
    ended.raise()
  }

  private func waitForOrphans() {
    hasOrphans.store(true, ordering: .relaxed)
    defer { hasOrphans.store(false, ordering: .relaxed) }
    var status: Int32 = 0
    while true {
      // SAFETY: the call fills one Int32.
      let result = unsafe waitpid(-1, &status, 0)
      if result < 0, errno != EINTR { break }
    }
    awaitStrangers()
  }

  #if canImport(Darwin)
  /// macOS gives orphans to its first process, so this asks from time to time whether the program's group is empty.
  private func awaitStrangers() {
    while hasItsOwnGroup, RoostLibc.kill(-id, 0) == 0 { usleep(50_000) }
  }
  #else
  /// Linux gives orphans to this process, which has waited for them.
  private func awaitStrangers() {}
  #endif

  /// Whether the program itself has ended, and something that it has started has not.
  package var hasLeftOrphans: Bool { hasOrphans.load(ordering: .relaxed) }

  /// Readable once the child has ended.
  package var descriptor: Int32 { ended.descriptor }

  /// Its exit code, or 128 and the number of the signal that ended it; nil while it runs.
  package var exitCode: Int32? {
    let status = status.load(ordering: .acquiring)
    guard status >> 63 == 1 else { return nil }
    let signal = Int32(status & 0x7F)
    return signal == 0 ? Int32(status >> 8 & 0xFF) : 128 + signal
  }

  /// Waits until it has ended, on a thread of its own, and answers its exit code.
  package func waitForExit() async -> Int32 {
    await withCheckedContinuation { continuation in
      do throws(SystemError) {
        try Thread.start(named: "roost-wait") {
          while self.exitCode == nil { self.ended.wait() }
          continuation.resume(returning: self.exitCode ?? 0)
        }
      } catch {
        preconditionFailure("a process can start one thread more: \(error)")
      }
    }
  }

  /// Sends a signal to the child, and to its group if it has one of its own.
  package func signal(_ number: Int32) {
    RoostLibc.kill(hasItsOwnGroup ? -id : id, number)
  }

  /// Asks it to end.
  package func terminate() {
    signal(SIGTERM)
    signal(SIGCONT)
  }

  /// Ends it at once, and with it what it has left behind.
  package func kill() {
    signal(SIGKILL)
    guard awaitsOrphans else { return }
    for child in Self.children() { RoostLibc.kill(child, SIGKILL) }
  }

  /// This process's children, as far as the system tells.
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

  /// Gives it the terminal, if this process has one and stands in front; answers whether it did.
  package func moveToForeground() -> Bool {
    guard hasItsOwnGroup, isatty(STDIN_FILENO) == 1, tcgetpgrp(STDIN_FILENO) == getpgrp() else {
      return false
    }
    RoostLibc.signal(SIGTTOU, SIG_IGN)
    return tcsetpgrp(STDIN_FILENO, id) == 0
  }

  /// Takes the terminal back.
  package func reclaimTerminal() { tcsetpgrp(STDIN_FILENO, getpgrp()) }
}

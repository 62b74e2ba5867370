import Foundation
import Synchronization

/// A program that runs beside a test.
///
/// Foundation's `Process` is not used: it reads beyond the names of the descriptors that are open, and where there are
/// thousands that ends the tests.
package final class Program: Sendable {
  /// Where a program reads from or writes to.
  package enum Stream: Sendable {
    case nothing
    /// Writes behind what the file has.
    case file(String)
    case descriptor(Int32)
  }

  /// What a program said until its end.
  package struct Said: Sendable {
    package let code: Int32
    package let output: String
    package let complaint: String
  }

  /// Held while a program starts, and while there is a pipe that it would inherit.
  private static let inheritance = Mutex(())

  package let id: Int32
  /// The wait status, once it has ended.
  private let status = Mutex<Int32?>(nil)

  /// Starts a program.
  package init(
    _ path: String,
    _ words: [String],
    environment: [String: String] = ProcessInfo.processInfo.environment,
    input: Stream = .nothing,
    output: Stream = .nothing,
    complaints: Stream = .nothing
  ) throws {
    var (id, attributes, actions) = unsafe (
      pid_t(), posix_spawnattr_t(), posix_spawn_file_actions_t()
    )
    // SAFETY: both are initialised before and destroyed after their one use; the strings live until the call returns.
    unsafe posix_spawnattr_init(&attributes)
    unsafe posix_spawn_file_actions_init(&actions)
    defer {
      unsafe posix_spawnattr_destroy(&attributes)
      unsafe posix_spawn_file_actions_destroy(&actions)
    }
    // The threads of the concurrency runtime block most signals, and the tests ignore one.
    var (defaults, blocked) = (sigset_t(), sigset_t())
    unsafe sigemptyset(&defaults)
    unsafe sigemptyset(&blocked)
    unsafe sigaddset(&defaults, SIGPIPE)
    unsafe posix_spawnattr_setsigdefault(&attributes, &defaults)
    unsafe posix_spawnattr_setsigmask(&attributes, &blocked)
    unsafe posix_spawnattr_setflags(
      &attributes,
      Int16(POSIX_SPAWN_SETSIGDEF | POSIX_SPAWN_SETSIGMASK)
    )
    for (number, stream) in zip(Int32(0)..., [input, output, complaints]) {
      let way = number == 0 ? O_RDONLY : O_WRONLY | O_CREAT | O_APPEND
      switch stream {
      case .nothing: unsafe posix_spawn_file_actions_addopen(&actions, number, "/dev/null", way, 0)
      case .file(let path):
        unsafe posix_spawn_file_actions_addopen(&actions, number, path, way, 0o600)
      case .descriptor(let given): unsafe posix_spawn_file_actions_adddup2(&actions, given, number)
      }
    }
    var arguments = unsafe ([path] + words).map { unsafe strdup($0) } + [nil]
    var variables = unsafe environment.map { unsafe strdup("\($0)=\($1)") } + [nil]
    defer {
      for place in unsafe arguments.indices { unsafe free(arguments[place]) }
      for place in unsafe variables.indices { unsafe free(variables[place]) }
    }
    let code = Self.inheritance.withLock { _ in
      unsafe posix_spawn(&id, path, &actions, &attributes, &arguments, &variables)
    }
    guard code == 0 else { throw POSIXError(POSIXErrorCode(rawValue: code) ?? .EINVAL) }
    self.id = id
  }

  package var isRunning: Bool {
    status.withLock { status in
      if status == nil {
        var found: Int32 = 0
        // SAFETY: the call fills one Int32.
        if unsafe waitpid(id, &found, WNOHANG) == id { status = found }
      }
      return status == nil
    }
  }

  /// Sends a signal, unless it has ended.
  package func signal(_ number: Int32) { if isRunning { kill(id, number) } }

  /// Waits until it has ended, and answers its exit code, or 128 and the number of the signal that ended it.
  @discardableResult package func end() -> Int32 {
    while isRunning {
      var information = unsafe siginfo_t()
      // SAFETY: the call fills the struct. It leaves the status for whoever asks next.
      _ = unsafe waitid(P_PID, id_t(id), &information, WEXITED | WNOWAIT)
    }
    let status = status.withLock { $0 ?? 0 }
    return status & 0x7F == 0 ? status >> 8 & 0xFF : 128 + status & 0x7F
  }

  /// Runs a program until it, and all that it has started, has nothing more to say.
  package static func run(
    _ path: String,
    _ words: [String],
    environment: [String: String] = ProcessInfo.processInfo.environment,
    folder: String? = nil,
    input: String = ""
  ) throws -> Said {
    _ = ignoresBrokenPipes
    let pipes = try (0..<3).map { _ in try Pipe() }
    let inFolder = folder.map { ["-C", $0, path] } ?? []
    let program = try Program(
      folder == nil ? path : "/usr/bin/env",
      inFolder + words,
      environment: environment,
      input: .descriptor(pipes[0].reader),
      output: .descriptor(pipes[1].writer),
      complaints: .descriptor(pipes[2].writer)
    )
    close(pipes[0].reader)
    close(pipes[1].writer)
    close(pipes[2].writer)
    let writer = FileHandle(fileDescriptor: pipes[0].writer, closeOnDealloc: true)
    let feeding = Thread {
      try? writer.write(contentsOf: Data(input.utf8))
      try? writer.close()
    }
    feeding.start()
    var said: [[UInt8]] = [[], []]
    var open = [pipes[1].reader, pipes[2].reader].map { pollfd(fd: $0, events: 1, revents: 0) }
    var buffer = [UInt8](repeating: 0, count: 1 << 16)
    while open.contains(where: { $0.fd >= 0 }) {
      // SAFETY: both calls get an array and its length.
      unsafe poll(&open, nfds_t(open.count), -1)
      for place in open.indices where open[place].revents != 0 {
        let count = unsafe read(open[place].fd, &buffer, buffer.count)
        said[place] += buffer[..<max(count, 0)]
        if count <= 0 {
          close(open[place].fd)
          open[place].fd = -1
        }
      }
    }
    return Said(
      code: program.end(),
      output: String(decoding: said[0], as: UTF8.self),
      complaint: String(decoding: said[1], as: UTF8.self)
    )
  }

  private static let ignoresBrokenPipes: Void = { _ = Foundation.signal(SIGPIPE, SIG_IGN) }()

  private struct Pipe {
    let reader: Int32
    let writer: Int32

    /// One that no other program inherits.
    init() throws {
      var ends: [Int32] = [0, 0]
      let isOpen = Program.inheritance.withLock { _ in
        // SAFETY: the call fills two Int32.
        let isOpen = unsafe pipe(&ends) == 0
        for end in ends where isOpen { _ = fcntl(end, F_SETFD, FD_CLOEXEC) }
        return isOpen
      }
      guard isOpen else { throw POSIXError(POSIXErrorCode(rawValue: errno) ?? .EMFILE) }
      (reader, writer) = (ends[0], ends[1])
    }
  }
}

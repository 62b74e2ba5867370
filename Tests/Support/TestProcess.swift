import Foundation
import Synchronization

/// A child process launched by a test.
///
/// This avoids Foundation's `Process`, which reads past the end of the entry names when it lists
/// open file descriptors. With thousands of descriptors open, that crashes the test runner.
package final class TestProcess: Sendable {
  /// A redirection for standard input, output, or error.
  package enum Stream: Sendable {
    case nullDevice
    /// Reads from or appends to the file at the given path.
    case file(String)
    case descriptor(Int32)
  }

  /// The exit code and captured output of a process.
  package struct RunResult: Sendable {
    package let code: Int32
    package let output: String
    package let standardError: String
  }

  /// Prevents a process from being spawned between creating a pipe and setting `FD_CLOEXEC` on it.
  private static let spawnLock = Mutex(())

  package let id: Int32
  /// The wait status, or `nil` if the process hasn't been reaped.
  private let status = Mutex<Int32?>(nil)

  /// Spawns the executable at `path`.
  package init(
    _ path: String,
    _ arguments: [String],
    environment: [String: String] = ProcessInfo.processInfo.environment,
    input: Stream = .nullDevice,
    output: Stream = .nullDevice,
    standardError: Stream = .nullDevice
  ) throws {
    var id = pid_t()
    #if canImport(Darwin)
    var attributes: posix_spawnattr_t?
    var actions: posix_spawn_file_actions_t?
    #else
    var attributes = posix_spawnattr_t()
    var actions = unsafe posix_spawn_file_actions_t()
    #endif
    // SAFETY: both values are initialized before `posix_spawn` and destroyed after it. The strings
    // outlive the call.
    unsafe posix_spawnattr_init(&attributes)
    unsafe posix_spawn_file_actions_init(&actions)
    defer {
      unsafe posix_spawnattr_destroy(&attributes)
      unsafe posix_spawn_file_actions_destroy(&actions)
    }
    // Reset inherited signal state: concurrency threads block most signals, and tests ignore
    // SIGPIPE.
    var defaults = sigset_t()
    var blocked = sigset_t()
    unsafe sigemptyset(&defaults)
    unsafe sigemptyset(&blocked)
    unsafe sigaddset(&defaults, SIGPIPE)
    unsafe posix_spawnattr_setsigdefault(&attributes, &defaults)
    unsafe posix_spawnattr_setsigmask(&attributes, &blocked)
    let signalFlags = Int16(POSIX_SPAWN_SETSIGDEF | POSIX_SPAWN_SETSIGMASK)
    unsafe posix_spawnattr_setflags(&attributes, signalFlags)
    for (target, stream) in zip(Int32(0)..., [input, output, standardError]) {
      let flags = target == 0 ? O_RDONLY : O_WRONLY | O_CREAT | O_APPEND
      switch stream {
      case .nullDevice:
        unsafe posix_spawn_file_actions_addopen(&actions, target, "/dev/null", flags, 0)
      case .file(let path):
        unsafe posix_spawn_file_actions_addopen(&actions, target, path, flags, 0o600)
      case .descriptor(let source):
        unsafe posix_spawn_file_actions_adddup2(&actions, source, target)
      }
    }
    var argv = unsafe ([path] + arguments).map { unsafe strdup($0) } + [nil]
    var envp = unsafe environment.map { unsafe strdup("\($0)=\($1)") } + [nil]
    defer {
      for place in unsafe argv.indices { unsafe free(argv[place]) }
      for place in unsafe envp.indices { unsafe free(envp[place]) }
    }
    let code = Self.spawnLock.withLock { _ in
      unsafe posix_spawn(&id, path, &actions, &attributes, &argv, &envp)
    }
    guard code == 0 else { throw POSIXError(POSIXErrorCode(rawValue: code) ?? .EINVAL) }
    self.id = id
    // Swift Testing waits for any child, so an unreaped one would hang every later exit test.
    Thread { self.waitForExit() }.start()
  }

  package var isRunning: Bool {
    status.withLock { status in
      if status == nil {
        var waitStatus: Int32 = 0
        // SAFETY: `waitpid` writes a single Int32.
        if unsafe waitpid(id, &waitStatus, WNOHANG) == id { status = waitStatus }
      }
      return status == nil
    }
  }

  /// Sends a signal if the process is still running.
  package func signal(_ signalNumber: Int32) {
    // The lock keeps the process from being reaped, after which its ID could be reused.
    status.withLock { if $0 == nil { _ = kill(id, signalNumber) } }
  }

  /// Waits for the process and returns its exit code, or 128 plus the signal number if it was
  /// killed.
  @discardableResult package func waitForExit() -> Int32 {
    while isRunning {
      var info = unsafe siginfo_t()
      // SAFETY: `waitid` only writes to the struct. WNOWAIT leaves reaping to `isRunning`.
      _ = unsafe waitid(P_PID, id_t(id), &info, WEXITED | WNOWAIT)
    }
    let status = status.withLock { $0 ?? 0 }
    return status & 0x7F == 0 ? status >> 8 & 0xFF : 128 + status & 0x7F
  }

  /// Runs a process to completion, capturing output until it and its descendants close their pipes.
  package static func run(
    _ path: String,
    _ arguments: [String],
    environment: [String: String] = ProcessInfo.processInfo.environment,
    directory: String? = nil,
    input: String = ""
  ) throws -> RunResult {
    _ = ignoresBrokenPipes
    let pipes = try (0..<3).map { _ in try Pipe() }
    let chdirArguments = directory.map { ["-C", $0, path] } ?? []
    let process = try TestProcess(
      directory == nil ? path : "/usr/bin/env",
      chdirArguments + arguments,
      environment: environment,
      input: .descriptor(pipes[0].reader),
      output: .descriptor(pipes[1].writer),
      standardError: .descriptor(pipes[2].writer)
    )
    close(pipes[0].reader)
    close(pipes[1].writer)
    close(pipes[2].writer)
    let writer = FileHandle(fileDescriptor: pipes[0].writer, closeOnDealloc: true)
    let inputThread = Thread {
      try? writer.write(contentsOf: Data(input.utf8))
      try? writer.close()
    }
    inputThread.start()
    var outputs: [[UInt8]] = [[], []]
    var readers = [pipes[1].reader, pipes[2].reader].map {
      pollfd(fd: $0, events: Int16(POLLIN), revents: 0)
    }
    var buffer = [UInt8](repeating: 0, count: 1 << 16)
    while readers.contains(where: { $0.fd >= 0 }) {
      // SAFETY: `poll` and `read` each receive an array and its exact length.
      unsafe poll(&readers, nfds_t(readers.count), -1)
      for index in readers.indices where readers[index].revents != 0 {
        let count = unsafe read(readers[index].fd, &buffer, buffer.count)
        outputs[index] += buffer[..<max(count, 0)]
        if count <= 0 {
          close(readers[index].fd)
          readers[index].fd = -1
        }
      }
    }
    return RunResult(
      code: process.waitForExit(),
      output: String(decoding: outputs[0], as: UTF8.self),
      standardError: String(decoding: outputs[1], as: UTF8.self)
    )
  }

  private static let ignoresBrokenPipes: Void = { _ = Foundation.signal(SIGPIPE, SIG_IGN) }()

  private struct Pipe {
    let reader: Int32
    let writer: Int32

    /// Creates a pipe with `FD_CLOEXEC` set on both ends.
    init() throws {
      var ends: [Int32] = [0, 0]
      let isOpen = TestProcess.spawnLock.withLock { _ in
        // SAFETY: `pipe` writes two Int32 values, matching the array's length.
        let isOpen = unsafe pipe(&ends) == 0
        for end in ends where isOpen { _ = fcntl(end, F_SETFD, FD_CLOEXEC) }
        return isOpen
      }
      guard isOpen else { throw POSIXError(POSIXErrorCode(rawValue: errno) ?? .EMFILE) }
      reader = ends[0]
      writer = ends[1]
    }
  }
}

import RoostCSystem
import RoostLibc
import Synchronization

/// Access to the current process's arguments, environment, and standard streams.
package enum Process {
  /// Flushes all output streams and exits with the given status code.
  package static func exit(_ code: Int32) -> Never {
    clearStatusLine()
    fflush(nil)
    RoostLibc.exit(code)
  }

  /// Switches a process that runs as root to the user and group that own `path`, if it exists.
  package static func becomeOwner(of path: String) throws(SystemError) {
    var status = stat()
    // SAFETY: `stat` writes only to `status`.
    guard geteuid() == 0, unsafe stat(path, &status) == 0, status.st_uid != 0 else { return }
    guard setgroups(0, nil) == 0, setgid(status.st_gid) == 0, setuid(status.st_uid) == 0
    else { throw SystemError("switch to the owner of \(path)") }
  }

  /// The command-line arguments as raw bytes, excluding the program name.
  ///
  /// Unlike `CommandLine.arguments`, this preserves invalid UTF-8.
  package static var arguments: [[UInt8]] {
    // SAFETY: `argv` holds `argc` null-terminated strings that are valid until the process exits.
    unsafe UnsafeBufferPointer(start: CommandLine.unsafeArgv, count: Int(CommandLine.argc))
      .dropFirst().compactMap { argument in
        unsafe argument.map { unsafe Array(UnsafeRawBufferPointer(start: $0, count: strlen($0))) }
      }
  }

  /// Returns the value of an environment variable, or `nil` if it isn't set.
  package static func environment(_ name: String) -> String? {
    // SAFETY: the string is copied before the environment can be modified.
    unsafe getenv(name).map { unsafe String(cString: $0) }
  }

  /// Sets an environment variable for child processes to inherit.
  ///
  /// Call this only while the process is single-threaded.
  package static func setEnvironment(_ name: String, _ value: String) {
    // SAFETY: `setenv` copies the strings, and no other thread is reading the environment.
    _ = unsafe setenv(name, value, 1)
  }

  /// A path that can be used to re-execute the running binary, or an empty array on failure.
  package static var executablePath: [UInt8] {
    var path = [CChar](repeating: 0, count: 4096)
    // SAFETY: the call writes a null-terminated string of at most `path.count` bytes.
    guard unsafe roost_program_path(&path, UInt32(path.count)) == 0 else { return [] }
    return path.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }
  }

  /// The size and modification time of the running binary, or `nil` if they are unavailable.
  package static var executableStamp: String? {
    guard let descriptor = try? WholeFile.open(executablePath) else { return nil }
    let file = File(adopting: descriptor, name: "executable")
    return try? "\(file.byteCount()) \(file.modificationTime())"
  }

  /// The process ID.
  package static var id: Int32 { getpid() }

  /// The soft limit on open file descriptors.
  package static var descriptorLimit: Int {
    Int(clamping: roost_descriptor_limit())
  }

  /// Raises the soft limit on open file descriptors to the hard limit.
  package static func raiseDescriptorLimit() { _ = roost_raise_descriptor_limit() }

  /// The local host name, or "unknown" if it's unavailable.
  package static var hostName: String {
    var bytes = [UInt8](repeating: 0, count: 256)
    // SAFETY: `gethostname` stays within the buffer and leaves the final null byte intact.
    guard unsafe gethostname(&bytes, bytes.count - 1) == 0 else { return "unknown" }
    return String(decoding: bytes.prefix { $0 != 0 }, as: UTF8.self)
  }

  package static var outputIsTerminal: Bool { isatty(STDOUT_FILENO) == 1 }

  /// Whether standard output is a pipe that no longer has a reader.
  package static var outputIsBroken: Bool {
    var descriptor = pollfd(fd: STDOUT_FILENO, events: Int16(POLLOUT), revents: 0)
    // SAFETY: `poll` receives exactly one descriptor.
    _ = unsafe poll(&descriptor, 1, 0)
    // A terminal that has hung up reports both events.
    return descriptor.revents & Int16(POLLERR | POLLHUP) == Int16(POLLERR)
  }

  package static var errorIsTerminal: Bool { isatty(STDERR_FILENO) == 1 }

  /// Whether the user can be prompted, which requires both stdin and stderr to be terminals.
  package static var isInteractive: Bool { isatty(STDIN_FILENO) == 1 && errorIsTerminal }

  /// The width in columns of the terminal attached to stderr or stdout, or 80 if unknown.
  package static var terminalWidth: Int {
    for descriptor in [STDERR_FILENO, STDOUT_FILENO] {
      var size = winsize()
      // SAFETY: `TIOCGWINSZ` writes only to `size`.
      let result = unsafe ioctl(descriptor, UInt(TIOCGWINSZ), &size)
      if result == 0, size.ws_col > 0 { return max(20, Int(size.ws_col)) }
    }
    return 80
  }

  /// Whether the user's locale uses UTF-8.
  package static var supportsUTF8: Bool {
    let settings = ["LC_ALL", "LC_CTYPE", "LANG"].compactMap { environment($0) }
    let locale = settings.first { !$0.isEmpty }?.lowercased() ?? ""
    return locale.contains("utf-8") || locale.contains("utf8")
  }

  /// Reads a line from standard input, or returns `nil` at end of file.
  package static func readLine() -> String? { Swift.readLine() }

  /// Writes raw bytes to standard output.
  package static func write(_ bytes: [UInt8]) throws(SystemError) {
    clearStatusLine()
    try WholeFile.write(bytes, to: STDOUT_FILENO, name: "standard output")
  }

  /// Writes a line to standard error.
  package static func printError(_ line: String) { printError(Array((line + "\n").utf8)) }

  /// Writes bytes to standard error, ignoring failures because there is nowhere to report them.
  private static func printError(_ bytes: [UInt8]) {
    clearStatusLine()
    writeToStandardError(bytes)
  }

  private static func writeToStandardError(_ bytes: [UInt8]) {
    try? WholeFile.write(bytes, to: STDERR_FILENO, name: "standard error")
  }

  /// Writes a prompt to standard error without a trailing newline.
  package static func prompt(_ message: String) { printError(Array(message.utf8)) }

  /// Whether a status line is visible and must be erased before the next write.
  private static let hasStatusLine = Atomic<Bool>(false)

  /// Shows a temporary status line on standard error until the next write.
  package static func showStatusLine(_ text: String) {
    hasStatusLine.store(true, ordering: .sequentiallyConsistent)
    writeToStandardError(Array("\r\u{1B}[K\(text)".utf8))
  }

  /// Erases the status line, if any.
  package static func clearStatusLine() {
    guard hasStatusLine.exchange(false, ordering: .sequentiallyConsistent) else { return }
    writeToStandardError(Array("\r\u{1B}[K".utf8))
  }

  /// Reads all of standard input, or returns `nil` if it's larger than `limit` bytes.
  package static func readInput(limit: Int) throws(SystemError) -> [UInt8]? {
    try WholeFile.read(STDIN_FILENO, limit: limit, name: "standard input")
  }
}

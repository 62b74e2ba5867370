import RoostCSystem
import RoostLibc
import Synchronization

/// This process as its user meets it: environment, terminal, output and end.
package enum Process {
  /// Ends the process with an exit code, after what was printed is written.
  package static func exit(_ code: Int32) -> Never {
    clearLine()
    fflush(nil)
    RoostLibc.exit(code)
  }

  /// The words behind the program's name, to the byte: `CommandLine.arguments` replaces what is no UTF-8.
  package static var arguments: [[UInt8]] {
    // SAFETY: the system has put so many terminated strings there, and they stay until the process ends.
    unsafe UnsafeBufferPointer(start: CommandLine.unsafeArgv, count: Int(CommandLine.argc))
      .dropFirst().compactMap { word in
        unsafe word.map { unsafe Array(UnsafeRawBufferPointer(start: $0, count: strlen($0))) }
      }
  }

  /// The value of an environment variable.
  package static func environment(_ name: String) -> String? {
    // SAFETY: the string is copied before anybody could change the environment.
    unsafe getenv(name).map { unsafe String(cString: $0) }
  }

  /// Sets an environment variable for the programs that this one starts; only while no other thread runs.
  package static func setEnvironment(_ name: String, _ value: [UInt8]) {
    // SAFETY: the strings are copied, and nobody reads the environment meanwhile.
    unsafe (value + [0]).withUnsafeBytes { bytes in
      guard let start = unsafe bytes.assumingMemoryBound(to: CChar.self).baseAddress else { return }
      _ = unsafe setenv(name, start, 1)
    }
  }

  /// The file of the running program, for another start of it.
  package static var program: [UInt8] {
    var path = [CChar](repeating: 0, count: 4096)
    // SAFETY: the call fills at most the buffer, and terminates what it writes.
    guard unsafe roost_program_path(&path, UInt32(path.count)) == 0 else { return [] }
    return path.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }
  }

  /// This process's number.
  package static var id: Int32 { getpid() }

  /// How many files and sockets this process may have open at once.
  package static var descriptorLimit: Int {
    Int(clamping: roost_descriptor_limit())
  }

  /// Asks for as many as its user may ever have.
  package static func raiseDescriptorLimit() { _ = roost_raise_descriptor_limit() }

  /// The machine's name.
  package static var host: String {
    var bytes = [UInt8](repeating: 0, count: 256)
    // SAFETY: the call fills at most all bytes but the last.
    let result = unsafe bytes.withUnsafeMutableBytes { buffer in
      guard let start = buffer.baseAddress else { return Int32(-1) }
      return unsafe gethostname(start.assumingMemoryBound(to: CChar.self), buffer.count - 1)
    }
    guard result == 0 else { return "unknown" }
    return String(decoding: bytes.prefix { $0 != 0 }, as: UTF8.self)
  }

  /// Whether standard output is read by a person.
  package static var outputIsTerminal: Bool { isatty(STDOUT_FILENO) == 1 }

  /// Whether standard error is read by a person.
  package static var errorIsTerminal: Bool { isatty(STDERR_FILENO) == 1 }

  /// Whether somebody can answer a question: standard input is a terminal, and so is standard error, which shows it.
  package static var isInteractive: Bool { isatty(STDIN_FILENO) == 1 && errorIsTerminal }

  /// How many columns the terminal has that standard error or output is; 80 if it does not say.
  package static var terminalWidth: Int {
    for descriptor in [STDERR_FILENO, STDOUT_FILENO] {
      var size = winsize()
      // SAFETY: the call fills the struct that it is given.
      let result = unsafe ioctl(descriptor, UInt(TIOCGWINSZ), &size)
      if result == 0, size.ws_col > 0 { return max(20, Int(size.ws_col)) }
    }
    return 80
  }

  /// Whether the user's settings say that text is UTF-8.
  package static var supportsUTF8: Bool {
    let settings = ["LC_ALL", "LC_CTYPE", "LANG"].compactMap { environment($0) }
    let first = settings.first { !$0.isEmpty }?.lowercased() ?? ""
    return first.contains("utf-8") || first.contains("utf8")
  }

  /// Reads a line from standard input; nil at its end.
  package static func readLine() -> String? { Swift.readLine() }

  /// Writes bytes to standard output as they are.
  package static func write(_ bytes: [UInt8]) throws(SystemError) {
    clearLine()
    try WholeFile.write(bytes, to: STDOUT_FILENO, name: "standard output")
  }

  /// Writes a line to standard error.
  package static func printError(_ line: String) { printError(Array((line + "\n").utf8)) }

  /// Writes bytes to standard error; where that is closed there is nobody to tell.
  private static func printError(_ bytes: [UInt8]) {
    clearLine()
    show(bytes)
  }

  private static func show(_ bytes: [UInt8]) {
    try? WholeFile.write(bytes, to: STDERR_FILENO, name: "standard error")
  }

  /// Writes a question to standard error; the answer stands behind it.
  package static func prompt(_ question: String) { printError(Array(question.utf8)) }

  /// Whether there is a line that whatever is written next replaces.
  private static let hasLine = Atomic<Bool>(false)

  /// Shows a line on the terminal that standard error is, until something else is written.
  package static func showLine(_ text: String) {
    hasLine.store(true, ordering: .sequentiallyConsistent)
    show(Array("\r\u{1B}[K\(text)".utf8))
  }

  /// Takes that line away.
  package static func clearLine() {
    guard hasLine.exchange(false, ordering: .sequentiallyConsistent) else { return }
    show(Array("\r\u{1B}[K".utf8))
  }

  /// Reads standard input to its end, up to a limit; nil above it.
  package static func readInput(limit: Int) throws(SystemError) -> [UInt8]? {
    try WholeFile.read(STDIN_FILENO, limit: limit, name: "standard input")
  }
}

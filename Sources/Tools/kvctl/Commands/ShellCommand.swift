import RoostCLI
import RoostPlatform

/// Implements `kvctl shell`, an interactive prompt for kvctl commands.
enum ShellCommand {
  private static let historyLimit = 1000

  static let command = CLICommand(
    name: "shell",
    summary: "Start an interactive shell",
    help: """
      usage: kvctl shell

      Runs commands without the kvctl prefix. Tab completes commands, keys, and locks;
      Right accepts a suggestion; Up searches history; Ctrl-D exits. With piped input,
      runs one command per line and stops at the first failure.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    try arguments.finish()
    // The shell's connection and output options apply to every command.
    let inheritedOptions = arguments.forwardedOptions([
      "cluster", "endpoints", "timeout", "output", "tls-ca", "tls-certificate", "tls-key",
      "token-file",
    ])
    guard let terminal = LineTerminal(), Process.outputIsTerminal else {
      return try await runLines(inheritedOptions)
    }
    Signals.ignoreInterrupts()
    var history = readHistory()
    while true {
      let name = inheritedOptions.isEmpty ? try ClusterList.read().current?.name : target.name
      var editor = LineEditor(terminal, prompt: "\(name ?? "kvctl")> ", history: history)
      switch await editor.read() {
      case .end: return ExitCode.success
      case .cancelled: continue
      case .line(let line):
        guard let words = ShellWords.split(line) else {
          Diagnostic("unterminated quote").emit(asJSON: false)
          continue
        }
        guard let first = words.first else { continue }
        if history.last != line { history.append(line) }
        writeHistory(history)
        if ["exit", "quit"].contains(first) { return ExitCode.success }
        _ = try await perform(words, inheritedOptions)
      }
    }
  }

  private static func runLines(_ inheritedOptions: [[UInt8]]) async throws(UsageError) -> Int32 {
    while let line = Process.readLine() {
      guard let words = ShellWords.split(line) else {
        throw UsageError("unterminated quote in: \(line)")
      }
      guard let first = words.first, !first.hasPrefix("#") else { continue }
      let code = try await perform(words, inheritedOptions)
      guard code == ExitCode.success else { return code }
    }
    return ExitCode.success
  }

  /// Runs a kvctl command in a child process.
  ///
  /// A command can't share the shell's process, because it may install signal handlers, take over
  /// the terminal, or exit.
  private static func perform(
    _ words: [String],
    _ inheritedOptions: [[UInt8]]
  ) async throws(UsageError) -> Int32 {
    var words = words
    if words.first == "kvctl" { words.removeFirst() }
    let line = [Process.executablePath] + inheritedOptions + words.map { Array($0.utf8) }
    do throws(SystemError) {
      return await (try ChildProcess(line, inOwnGroup: false)).waitForExit()
    } catch {
      throw UsageError("\(error)")
    }
  }

  // MARK: History

  private static var historyPath: String? { ClusterList.configDirectory.map { $0 + "/history" } }

  private static func readHistory() -> [String] {
    guard let path = historyPath,
      let bytes = (try? WholeFile.read(Array(path.utf8), limit: 1 << 20)) ?? nil
    else { return [] }
    return String(decoding: bytes, as: UTF8.self).split(separator: "\n").map(String.init)
  }

  private static func writeHistory(_ lines: [String]) {
    guard let path = historyPath, let directory = ClusterList.configDirectory else { return }
    let text = lines.suffix(historyLimit).joined(separator: "\n") + "\n"
    // Saving the history is best effort.
    try? WholeFile.makeDirectory(directory)
    try? WholeFile.write(Array(text.utf8), to: path)
  }
}

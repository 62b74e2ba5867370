import RoostCLI
import RoostPlatform

/// Implements `kvctl shell`: the same commands without `kvctl`, one after another.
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
    // What was said of the cluster here holds for every line.
    let given = arguments.given([
      "cluster", "endpoints", "timeout", "output", "tls-ca", "tls-certificate", "tls-key",
      "token-file",
    ])
    guard let terminal = LineTerminal(), Process.outputIsTerminal else {
      return try await runLines(given)
    }
    Signals.ignoreInterrupts()
    var earlier = readHistory()
    while true {
      let name = given.isEmpty ? try ClusterList.read().chosen?.name : target.name
      var editor = LineEditor(terminal, prompt: "\(name ?? "kvctl")> ", earlier: earlier)
      switch await editor.read() {
      case .end: return ExitCode.success
      case .cancelled: continue
      case .line(let line):
        guard let words = ShellWords.split(line) else {
          Diagnostic("a quote is not closed").emit(asJSON: false)
          continue
        }
        guard let first = words.first else { continue }
        if earlier.last != line { earlier.append(line) }
        writeHistory(earlier)
        if ["exit", "quit"].contains(first) { return ExitCode.success }
        _ = try await perform(words, given)
      }
    }
  }

  private static func runLines(_ given: [[UInt8]]) async throws(UsageError) -> Int32 {
    while let line = Process.readLine() {
      guard let words = ShellWords.split(line) else {
        throw UsageError("a quote is not closed in: \(line)")
      }
      guard let first = words.first, !first.hasPrefix("#") else { continue }
      let code = try await perform(words, given)
      guard code == ExitCode.success else { return code }
    }
    return ExitCode.success
  }

  /// Runs a command as a process of its own: it may take over signals, the terminal, or end early.
  private static func perform(
    _ words: [String],
    _ given: [[UInt8]]
  ) async throws(UsageError) -> Int32 {
    var words = words
    if words.first == "kvctl" { words.removeFirst() }
    let line = [Process.program] + given + words.map { Array($0.utf8) }
    do throws(SystemError) {
      return await (try ChildProcess(line, inOwnGroup: false)).waitForExit()
    } catch {
      throw UsageError("\(error)")
    }
  }

  // MARK: Earlier lines

  private static var historyPath: String? { ClusterList.folder.map { $0 + "/history" } }

  private static func readHistory() -> [String] {
    guard let path = historyPath,
      let bytes = (try? WholeFile.read(Array(path.utf8), limit: 1 << 20)) ?? nil
    else { return [] }
    return String(decoding: bytes, as: UTF8.self).split(separator: "\n").map(String.init)
  }

  private static func writeHistory(_ lines: [String]) {
    guard let path = historyPath, let folder = ClusterList.folder else { return }
    let text = lines.suffix(historyLimit).joined(separator: "\n") + "\n"
    // Without it the shell forgets, and works.
    try? WholeFile.makeDirectory(folder)
    try? WholeFile.write(Array(text.utf8), to: path)
  }
}

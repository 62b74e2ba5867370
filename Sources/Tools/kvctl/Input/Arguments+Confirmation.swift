import RoostCLI
import RoostPlatform

extension Arguments {
  /// Asks before an irreversible or bulk operation, and throws unless the user agrees.
  ///
  /// `--yes` skips the question. Without it, a session that isn't interactive fails.
  func confirm(_ question: String) throws(Diagnostic) {
    if has("yes") { return }
    guard Process.isInteractive else {
      var words = Process.arguments.map(Output.shellQuoted)
      words.insert("--yes", at: words.firstIndex(of: "--") ?? words.count)
      throw Diagnostic(
        "confirmation required: \(question)",
        ExitCode.usage,
        code: "confirmationRequired",
        hint: "kvctl " + words.joined(separator: " ")
      )
    }
    Process.prompt("\(question) [y/N] ")
    guard ["y", "yes"].contains((Process.readLine() ?? "").lowercased()) else {
      throw Diagnostic("canceled; nothing was changed", ExitCode.checkFailed, code: "declined")
    }
  }
}

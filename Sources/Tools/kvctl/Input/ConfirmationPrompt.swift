import RoostCLI
import RoostPlatform

/// Questions before what can't be taken back or hits many keys.
enum ConfirmationPrompt {
  /// Whether the user wants it.
  ///
  /// Enter means no; where nobody can answer, `--yes` must have been said.
  static func confirm(_ text: String, assumeYes: Bool) throws(UsageError) -> Bool {
    if assumeYes { return true }
    guard Process.isInteractive else {
      let line = Process.arguments.map { Output.shellQuoted($0) }.joined(separator: " ")
      throw UsageError("nobody is there to be asked: \(text)", hint: "kvctl \(line) --yes")
    }
    Process.prompt("\(text) [y/N] ")
    return ["y", "yes"].contains((Process.readLine() ?? "").lowercased())
  }
}

import RoostCLI
import RoostPlatform

/// Questions before what can't be taken back or hits many keys.
enum Question {
  /// Whether the user wants it.
  ///
  /// Enter means no; where nobody can answer, `--yes` must have been said.
  static func confirm(_ text: String, isAnswered: Bool) throws(UsageError) -> Bool {
    if isAnswered { return true }
    guard Process.canAsk else {
      let line = Process.arguments.map { Output.pasted($0) }.joined(separator: " ")
      throw UsageError("nobody is there to be asked: \(text)", hint: "kvctl \(line) --yes")
    }
    Process.ask("\(text) [y/N] ")
    return ["y", "yes"].contains((Process.readLine() ?? "").lowercased())
  }
}

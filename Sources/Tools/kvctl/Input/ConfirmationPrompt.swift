import RoostCLI
import RoostPlatform

/// Asks for confirmation before irreversible or bulk operations.
enum ConfirmationPrompt {
  /// Prompts the user and returns whether they confirmed, defaulting to no.
  ///
  /// In a noninteractive session, throws unless `assumeYes` is set.
  static func confirm(_ text: String, assumeYes: Bool) throws(UsageError) -> Bool {
    if assumeYes { return true }
    guard Process.isInteractive else {
      let line = Process.arguments.map { Output.shellQuoted($0) }.joined(separator: " ")
      throw UsageError("confirmation required: \(text)", hint: "kvctl \(line) --yes")
    }
    Process.prompt("\(text) [y/N] ")
    return ["y", "yes"].contains((Process.readLine() ?? "").lowercased())
  }
}

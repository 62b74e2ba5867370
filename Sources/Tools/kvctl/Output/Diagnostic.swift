import RoostBase
import RoostClient
import RoostPlatform

/// An error message for standard error, with optional details and a suggested command.
struct Diagnostic {
  let error: String
  /// Additional lines printed between the error and the hint.
  var details: [String] = []
  /// A suggested command that the user can copy and run.
  var hint: String?
  /// The stable name of the error code that the cluster returned.
  var code: String?
  /// Whether the operation may have taken effect despite the error.
  var isOutcomeUnknown = false
  /// Lines that describe what a command with several steps changed before it failed.
  var partialOutcome: [String] = []

  init(_ error: String, details: [String] = [], hint: String? = nil) {
    self.error = error
    self.details = details
    self.hint = hint
  }

  /// Prints the diagnostic as text or in the JSON error format of the HTTP API.
  func emit(asJSON: Bool) {
    guard !asJSON else {
      let json = JSON.members(
        ("error", .string(error)),
        ("hint", hint.map { .string($0) }),
        ("code", code.map { .string($0) }),
        ("done", .string(isOutcomeUnknown || !partialOutcome.isEmpty ? "maybe" : "no")),
        ("outcome", partialOutcome.isEmpty ? nil : .string(partialOutcome.joined(separator: "\n")))
      )
      return Process.printError(String(decoding: json.encoded(), as: UTF8.self))
    }
    let style = Style.standardError
    let lines = [style(.red, "error:") + " " + error] + details + partialOutcome
    Process.printError(lines.joined(separator: "\n"))
    if let hint { Self.hint(hint) }
  }

  /// Prints an informational message to standard error.
  static func note(_ text: String) { Process.printError(text) }

  /// Prints a suggested command to standard error.
  static func hint(_ command: String) {
    Process.printError(Style.standardError(.dim, "hint:") + " " + command)
  }
}

import RoostBase
import RoostCLI
import RoostPlatform

/// A failure of a command, with optional details and a suggested next command.
struct Diagnostic: Error {
  let message: String
  var exitCode: Int32
  /// The stable name of the error, or `nil` to derive it from the exit code.
  var code: String?
  /// Additional lines printed between the message and the hint.
  var details: [String]
  /// A suggested command that the user can copy and run.
  var hint: String?
  /// Whether the command may have taken effect, fully or in part, despite the error.
  var isOutcomeUnknown: Bool

  init(
    _ message: String,
    _ exitCode: Int32 = ExitCode.failed,
    code: String? = nil,
    details: [String] = [],
    hint: String? = nil
  ) {
    self.message = message
    self.exitCode = exitCode
    self.code = code
    self.details = details
    self.hint = hint
    isOutcomeUnknown = exitCode == ExitCode.unknownOutcome
  }

  /// Describes an error that didn't come from the cluster.
  init(describing error: any Error) {
    switch error {
    case let diagnostic as Diagnostic: self = diagnostic
    case let error as UsageError: self.init(error.message, ExitCode.usage, hint: error.hint)
    case is SystemError: self.init("\(error)")
    default: self.init("\(error)", ExitCode.unknownOutcome)
    }
  }

  static func notFound(_ message: String, hint: String? = nil) -> Diagnostic {
    Diagnostic(message, ExitCode.notFound, hint: hint)
  }

  /// Returns a copy for a command that had changed something before it failed.
  func afterChange(_ details: [String]) -> Diagnostic {
    var copy = self
    copy.details += details
    copy.isOutcomeUnknown = true
    return copy
  }

  private var defaultCode: String {
    switch exitCode {
    case ExitCode.usage: "usage"
    case ExitCode.notFound: "notFound"
    case ExitCode.checkFailed: "refused"
    case ExitCode.unreachable: "unreachable"
    case ExitCode.corrupted: "corrupted"
    case ExitCode.lockLost: "lockLost"
    case ExitCode.lockBusy: "lockBusy"
    case ExitCode.notStarted: "notStarted"
    default: "failed"
    }
  }

  /// Prints the diagnostic to standard error, as text or as the error object of the HTTP API.
  func print() {
    guard !Output.format.isJSON else {
      let json = JSON.members(
        ("error", .string(message)),
        ("code", .string(code ?? defaultCode)),
        ("outcome", .string(isOutcomeUnknown ? "unknown" : "notExecuted")),
        ("hint", hint.map { .string($0) }),
        ("detail", details.isEmpty ? nil : .string(details.joined(separator: "\n")))
      )
      return Process.printError(String(decoding: json.encoded(), as: UTF8.self))
    }
    let lines = [Style.standardError(.red, "error:") + " " + message] + details
    Output.note(lines.joined(separator: "\n"))
    if let hint { Output.hint(hint) }
  }
}

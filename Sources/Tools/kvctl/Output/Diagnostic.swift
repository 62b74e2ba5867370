import RoostBase
import RoostClient
import RoostPlatform

/// What went wrong, for standard error: what, where, whether anything was changed, and what to type.
struct Diagnostic {
  let error: String
  /// Lines between the error and the hint.
  var details: [String] = []
  /// A command that works when it is pasted.
  var hint: String?
  /// The cluster's stable name for a refusal.
  var code: String?
  /// Whether it may have been done all the same.
  var isOutcomeUnknown = false

  init(_ error: String, details: [String] = [], hint: String? = nil) {
    self.error = error
    self.details = details
    self.hint = hint
  }

  /// Tells it, to a program in the words of the HTTP API.
  func emit(asJSON: Bool) {
    guard !asJSON else {
      let json = JSON.members(
        ("error", .text(error)),
        ("hint", hint.map { .text($0) }),
        ("code", code.map { .text($0) }),
        ("done", .text(isOutcomeUnknown ? "maybe" : "no"))
      )
      return Process.printError(String(decoding: json.encoded(), as: UTF8.self))
    }
    let style = Style.standardError
    Process.printError(([style(.red, "error:") + " " + error] + details).joined(separator: "\n"))
    if let hint { Self.hint(hint) }
  }

  /// Says an answer that is no error: that something is not there, or not so.
  static func note(_ text: String) { Process.printError(text) }

  /// Says what to type next.
  static func hint(_ command: String) {
    Process.printError(Style.standardError(.dim, "hint:") + " " + command)
  }
}

import RoostCLI
import RoostBase

/// What the exit code tells a script.
enum ExitCode {
  static let success: Int32 = 0
  static let failed: Int32 = 1
  static let usage: Int32 = 2
  static let notFound: Int32 = 3
  /// The answer is no: a condition does not hold, or something is not as it should be.
  static let no: Int32 = 4
  static let unreachable: Int32 = 5
  static let noQuorum: Int32 = 6
  static let unknownOutcome: Int32 = 7
  static let tornTail: Int32 = 8
  static let corrupted: Int32 = 9
  static let compacted: Int32 = 10
  static let permissionDenied: Int32 = 11
  static let lockLost: Int32 = 120
  static let lockBusy: Int32 = 121
  static let notLocked: Int32 = 122
  static let notStarted: Int32 = 126
}

extension CommandLine {
  /// Does what the words say, and answers the exit code.
  static func run(_ words: [[UInt8]]) async -> Int32 {
    do throws(UsageError) {
      // Options may precede the command, so find its name before applying its own table.
      var arguments = Arguments(bytes: words, options: CLICommand.allOptions, hint: "kvctl help")
      let wantsHelp = arguments.flag("help")
      let wantsVersion = arguments.flag("version")
      guard arguments.hasWord else {
        if !wantsHelp { try arguments.validate() }
        Output.line(wantsVersion ? "kvctl \(Program.version)" : HelpCommand.overview)
        return ExitCode.success
      }
      let name = try arguments.next("COMMAND")
      guard let command = CLICommand.named(name) else {
        throw UsageError("unknown command '\(name)'", hint: suggestion(for: name, in: words))
      }
      if wantsHelp {
        Output.line(command.helpPage)
        return ExitCode.success
      }
      if !command.ignoresUnknownOptions {
        let hint = "kvctl help \(command.name)"
        arguments = Arguments(bytes: words, options: command.optionTable, hint: hint)
        try arguments.validate()
        // Skip the command's name and --version, which were read above.
        _ = arguments.nextIfAny()
        _ = arguments.flag("version")
      }
      return try await command.run(&arguments)
    } catch {
      Diagnostic(error.message, hint: error.hint).emit(asJSON: requestsJSON(words))
      return ExitCode.usage
    }
  }

  /// The same line with the command that was probably meant.
  private static func suggestion(for name: String, in words: [[UInt8]]) -> String {
    guard let near = CLICommand.nearest(to: name) else { return "kvctl help" }
    var words = words
    if let place = words.firstIndex(of: Array(name.utf8)) { words[place] = Array(near.utf8) }
    return "kvctl " + words.map { Output.shellQuoted($0) }.joined(separator: " ")
  }

  /// Whether a program reads what goes wrong, too.
  private static func requestsJSON(_ words: [[UInt8]]) -> Bool {
    var arguments = Arguments(bytes: words, options: CLICommand.allOptions)
    guard let format = try? arguments.value(of: "output") else { return false }
    return Format(rawValue: format)?.isJSON ?? false
  }
}

import RoostCLI
import RoostBase

/// The exit codes of kvctl.
enum ExitCode {
  static let success: Int32 = 0
  static let failed: Int32 = 1
  static let usage: Int32 = 2
  static let notFound: Int32 = 3
  /// A condition or check failed, or the user declined a confirmation prompt.
  static let checkFailed: Int32 = 4
  static let unreachable: Int32 = 5
  static let noQuorum: Int32 = 6
  static let unknownOutcome: Int32 = 7
  static let tornTail: Int32 = 8
  static let corrupted: Int32 = 9
  static let compacted: Int32 = 10
  static let permissionDenied: Int32 = 11
  /// A write was rejected because its fencing token is stale or missing.
  static let fenced: Int32 = 12
  static let lockLost: Int32 = 120
  static let lockBusy: Int32 = 121
  static let notLocked: Int32 = 122
  static let notStarted: Int32 = 126
}

extension CommandLine {
  /// Runs the command line and returns the exit code.
  static func run(_ rawArguments: [[UInt8]]) async -> Int32 {
    do throws(UsageError) {
      // Options may precede the command name, so first parse with the options of all commands to
      // find the name. The arguments are parsed again below with that command's options.
      var arguments = Arguments(
        bytes: rawArguments,
        options: CLICommand.allOptions,
        hint: "kvctl help"
      )
      let wantsHelp = arguments.flag("help")
      let wantsVersion = arguments.flag("version")
      guard arguments.hasPositional else {
        if !wantsHelp { try arguments.validate() }
        Output.line(wantsVersion ? "kvctl \(Program.version)" : HelpCommand.overview)
        return ExitCode.success
      }
      let name = try arguments.next("COMMAND")
      guard let command = CLICommand.named(name) else {
        let hint = CommandSuggestion.correction(of: name, in: rawArguments)
        throw UsageError("unknown command '\(name)'", hint: hint)
      }
      if wantsHelp {
        Output.line(command.helpPage)
        return ExitCode.success
      }
      if !command.ignoresUnknownOptions {
        let hint = "kvctl help \(command.name)"
        arguments = Arguments(bytes: rawArguments, options: command.optionTable, hint: hint)
        try arguments.validate()
        // Skip the command's name and --version, which were read above.
        _ = arguments.nextIfAny()
        _ = arguments.flag("version")
      }
      return try await command.run(&arguments)
    } catch {
      let hint = CommandSuggestion.equivalent(of: rawArguments) ?? error.hint
      Diagnostic(error.message, hint: hint).emit(asJSON: requestsJSON(rawArguments))
      return ExitCode.usage
    }
  }

  /// Returns whether the arguments select JSON output, which also applies to errors.
  private static func requestsJSON(_ rawArguments: [[UInt8]]) -> Bool {
    var arguments = Arguments(bytes: rawArguments, options: CLICommand.allOptions)
    return (try? Target.format(&arguments))?.isJSON ?? false
  }
}

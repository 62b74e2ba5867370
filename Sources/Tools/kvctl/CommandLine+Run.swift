import RoostCLI
import RoostClient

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
  /// Runs the command line, prints its result or error, and returns the exit code.
  static func run(_ rawArguments: [[UInt8]]) async -> Int32 {
    do {
      let report = try await dispatch(rawArguments)
      report.print()
      return report.exitCode
    } catch {
      let diagnostic = Diagnostic(describing: error)
      diagnostic.print()
      return diagnostic.exitCode
    }
  }

  private static func dispatch(_ rawArguments: [[UInt8]]) async throws -> Report {
    // The first pass finds the command, which determines the options for the second one.
    var arguments = Arguments(bytes: rawArguments, options: CLICommand.globalOptions)
    let words = arguments.takeRemaining()
    let command = CLICommand.resolve(words)
    arguments = Arguments(
      bytes: rawArguments,
      options: command?.optionTable ?? CLICommand.globalOptions,
      hint: CommandSuggestion.helpHint(for: command, in: rawArguments)
    )
    Output.format = try Format(&arguments)
    guard let command else {
      guard words.isEmpty else {
        try validateLeadingOptions(in: rawArguments)
        throw CommandSuggestion.unknownCommand(words, in: rawArguments)
      }
      if !arguments.flag("help") { try arguments.validate() }
      return arguments.flag("version") ? HelpCommands.version : HelpCommands.overview
    }
    if arguments.flag("help") { return HelpCommands.page(of: command) }
    if arguments.flag("version") { return HelpCommands.version }
    if command.verbs.isEmpty {
      try arguments.validate()
      for _ in command.words { _ = arguments.nextIfAny() }
      try command.validate(arguments)
    }
    switch command.action {
    case .verbs: throw CommandSuggestion.unknownVerb(of: command, words)
    case .local(let run): return try await run(&arguments)
    case .remote(let run):
      let target = try Target(&arguments)
      if target.configuration.failsFast {
        await Target.resolveAny(of: target.configuration.endpoints)
      }
      do { return try await run(&arguments, target) } catch let error as RoostError {
        throw target.diagnostic(for: error)
      }
    }
  }

  /// Throws if an option before the first word is unknown, because that word may be its value.
  private static func validateLeadingOptions(in rawArguments: [[UInt8]]) throws(UsageError) {
    let hint = CommandSuggestion.helpHint(for: nil, in: rawArguments)
    let prefixes = rawArguments.indices.lazy.map {
      Arguments(bytes: Array(rawArguments[...$0]), options: CLICommand.globalOptions, hint: hint)
    }
    try prefixes.first(where: \.hasPositional)?.validate()
  }
}

import RoostBase

/// An invalid command line, environment variable, or config file.
package struct UsageError: Error {
  package let message: String
  /// A command that the user could run next.
  package let hint: String?

  package init(_ message: String, hint: String? = nil) {
    self.message = message
    self.hint = hint
  }
}

/// A command line that was parsed against an option table.
///
/// Options may appear anywhere before `--`, and the last occurrence wins. A lone `-` and negative
/// numbers are positional. Arguments are kept as bytes because keys needn't be UTF-8.
///
/// Parsing doesn't throw, so `--help` and completion work on malformed input. Call `validate`, read
/// the values, and then call `finish`. Reading an option that isn't in the table, or reading it as
/// the wrong kind, is a programmer error and traps.
package struct Arguments {
  private typealias Location = (file: String, line: Int)

  private struct Occurrence {
    let name: String
    var value: [UInt8]?
    var location: Location?
    var variable: String?

    var label: String {
      variable ?? "--\(name)" + (location.map { " in \($0.file):\($0.line)" } ?? "")
    }
  }

  private let table: [Option]
  private let hint: String?
  private var file: String?
  private var occurrences: [Occurrence] = []
  /// The flags that an environment variable sets to false, which `addDefaults` must not turn on.
  private var disabledFlags: Set<String> = []
  private var namesRead: Set<String> = []
  private var syntaxErrors: [String] = []
  private var positionals: [[UInt8]] = []
  /// The arguments after `--`.
  private var tail: [[UInt8]]?
  /// Whether a positional argument was taken from `tail`.
  private var hasEscapedPositional = false
  /// The option at the end of the command line, if its value is missing.
  package private(set) var incompleteOption: Option?

  /// Parses `arguments`, attaching `hint` to errors about unknown, missing, or extra arguments.
  package init(bytes arguments: [[UInt8]], options: [Option], hint: String? = nil) {
    table = options
    self.hint = hint
    var remaining = arguments[...]
    while let argument = remaining.popFirst() {
      if argument.elementsEqual("--".utf8) {
        tail = Array(remaining)
        return
      }
      if argument.starts(with: "--".utf8) {
        let name = argument.dropFirst(2).prefix { $0 != UInt8(ascii: "=") }
        let value = name.endIndex < argument.count ? Array(argument[(name.endIndex + 1)...]) : nil
        add(Escaping.field(Array(name)), value: value) { remaining.popFirst() }
      } else if argument.count > 1, argument[0] == UInt8(ascii: "-"),
        !(48...57).contains(argument[1])
      {
        addShortOptions(argument) { remaining.popFirst() }
      } else {
        positionals.append(argument)
      }
    }
  }

  package init(_ arguments: [String], options: [Option]) {
    self.init(bytes: arguments.map { Array($0.utf8) }, options: options)
  }

  /// Parses a config file with one `name = value` or `flag` per line, where `#` starts a comment.
  package init(configuration text: String, path: String, options: [Option]) {
    self.init([], options: options)
    file = path
    let lines = text.split(omittingEmptySubsequences: false) { $0 == "\n" || $0 == "\r\n" }
    for (number, line) in zip(1..., lines) {
      let parts = line.prefix { $0 != "#" }
        .split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false).map(Self.trimmed)
      guard parts != [""] else { continue }
      let value = parts.count == 2 ? Array(parts[1].utf8) : nil
      add(parts[0], value: value, at: (path, number)) { nil }
    }
  }

  /// Parses the environment variables that are named after options, ignoring empty ones.
  ///
  /// The value of a flag must be `true`, `false`, `1`, or `0`.
  package init(environment: [String: String], prefix: String, options: [Option]) {
    self.init([], options: options)
    for option in options {
      let variable = option.variable(prefix: prefix)
      guard let text = environment[variable], !text.isEmpty else { continue }
      var occurrence = Occurrence(name: option.name, variable: variable)
      if option.requiresValue {
        occurrence.value = Array(text.utf8)
        occurrences.append(occurrence)
      } else if ["true", "1"].contains(text.lowercased()) {
        occurrences.append(occurrence)
      } else if ["false", "0"].contains(text.lowercased()) {
        disabledFlags.insert(option.name)
      } else {
        let error = ArgumentValue(text, for: variable).invalid(expected: "true, false, 1, or 0")
        syntaxErrors.append(error.message)
      }
    }
  }

  private static func trimmed(_ text: Substring) -> String {
    var text = text.drop(while: \.isWhitespace)
    while text.last?.isWhitespace == true { text.removeLast() }
    return String(text)
  }

  private mutating func add(
    _ name: String,
    value: [UInt8]?,
    at location: Location? = nil,
    nextArgument: () -> [UInt8]?
  ) {
    var occurrence = Occurrence(name: name, value: value, location: location)
    guard let option = table.first(where: { $0.name == name }) else {
      let suggestion = Spelling.suggestion(for: "--\(name)", among: table.visibleNames)
      return syntaxErrors.append("unknown option \(occurrence.label)\(suggestion)")
    }
    if case .flag = option.kind, value != nil {
      return syntaxErrors.append("\(occurrence.label) does not take a value")
    }
    if option.requiresValue, value == nil {
      guard let argument = nextArgument() else {
        incompleteOption = option
        return syntaxErrors.append("missing value for \(occurrence.label)")
      }
      occurrence.value = argument
    }
    occurrences.append(occurrence)
  }

  /// Parses `-r`, `-n 5`, `-n5`, or `-ry`.
  private mutating func addShortOptions(_ argument: [UInt8], nextArgument: () -> [UInt8]?) {
    var letters = argument.dropFirst()
    while let letter = letters.popFirst() {
      guard let option = table.first(where: { $0.short == Unicode.Scalar(letter) }) else {
        return syntaxErrors.append(
          "unknown option \(Escaping.field(argument)); put -- before arguments that start with -"
        )
      }
      let value = option.requiresValue && !letters.isEmpty ? Array(letters) : nil
      add(option.name, value: value, nextArgument: nextArgument)
      if option.requiresValue { return }
    }
  }

  /// Copies the options of `other`, except those already given.
  ///
  /// If an option in one of the groups in `alternatives` is given, none of that group is copied.
  package mutating func addDefaults(from other: Arguments, alternatives: [[String]] = []) {
    let overridden = disabledFlags.union(
      alternatives.filter { group in group.contains { has($0) } }.joined()
    )
    let defaults = other.occurrences.filter { !has($0.name) && !overridden.contains($0.name) }
    occurrences = defaults + occurrences
    disabledFlags.formUnion(other.disabledFlags)
  }

  /// Sets an option, in place of any value that was given.
  package mutating func override(_ name: String, with value: String) {
    occurrences.append(Occurrence(name: name, value: Array(value.utf8)))
  }

  // MARK: Validation

  /// Throws if an option is unknown, lacks its value, or is repeated when that isn't allowed.
  package func validate(allowingRepeats: Bool = true) throws(UsageError) {
    if let message = syntaxErrors.first { throw UsageError(message, hint: hint) }
    guard !allowingRepeats else { return }
    var seen: Set<String> = []
    if let repeated = occurrences.first(where: { !seen.insert($0.name).inserted }) {
      throw UsageError("\(repeated.label) is given twice")
    }
  }

  /// Returns the option's name with its file and line, or `nil` unless it is from a config file.
  package func labelInFile(of name: String) -> String? {
    occurrences.last { $0.name == name && $0.location != nil }?.label
  }

  /// Throws if any option or positional argument wasn't read.
  package func finish(for subject: String = "this form of the command") throws(UsageError) {
    if let unused = occurrences.first(where: { !namesRead.contains($0.name) }) {
      throw UsageError("\(unused.label) does not apply to \(subject)", hint: hint)
    }
    try rejectExtraArguments()
  }

  /// Throws if any positional argument wasn't read.
  package func rejectExtraArguments(
    advice: String = "quote values that contain spaces"
  ) throws(UsageError) {
    guard let argument = positionals.first ?? tail?.first else { return }
    throw UsageError("unexpected argument '\(Escaping.field(argument))'; \(advice)", hint: hint)
  }

  // MARK: Positional arguments

  /// Whether any positional arguments remain.
  package var hasPositional: Bool { !positionals.isEmpty || tail?.isEmpty == false }

  package mutating func nextIfAny() -> [UInt8]? {
    if !positionals.isEmpty { return positionals.removeFirst() }
    guard tail?.isEmpty == false else { return nil }
    hasEscapedPositional = true
    return tail?.removeFirst()
  }

  /// Removes and returns the next positional argument, which errors refer to as `name`.
  package mutating func nextBytes(_ name: String) throws(UsageError) -> [UInt8] {
    guard let argument = nextIfAny() else {
      throw UsageError("missing argument: \(name)", hint: hint)
    }
    return argument
  }

  package mutating func next(_ name: String) throws(UsageError) -> String {
    try Self.text(try nextBytes(name), name)
  }

  package mutating func nextValue(_ name: String) throws(UsageError) -> ArgumentValue {
    ArgumentValue(try next(name), for: name)
  }

  package mutating func nextNumber(_ name: String) throws(UsageError) -> UInt64 {
    try nextValue(name).number()
  }

  /// Removes and returns all remaining positional arguments.
  package mutating func takeRemaining() -> [String] {
    var remaining: [String] = []
    while let argument = nextIfAny() { remaining.append(String(decoding: argument, as: UTF8.self)) }
    return remaining
  }

  /// Removes and returns the arguments after `--`, or returns `nil` if there is no `--`.
  ///
  /// If `--` has introduced a positional argument, the command must follow a second one.
  package mutating func takeCommand() -> [[UInt8]]? {
    guard hasEscapedPositional else { return tail.take() }
    return tail?.first == Array("--".utf8) ? tail.take().map { Array($0.dropFirst()) } : nil
  }

  private static func text(_ bytes: [UInt8], _ label: String) throws(UsageError) -> String {
    guard let text = String(validating: bytes, as: UTF8.self) else {
      throw UsageError("invalid value '\(Escaping.field(bytes))' for \(label): expected UTF-8")
    }
    return text
  }

  // MARK: Optional values

  /// Returns whether the option was given explicitly, without marking it as read.
  package func has(_ name: String) -> Bool { occurrences.contains { $0.name == name } }

  package mutating func flag(_ name: String) -> Bool { has(read(name).option.name) }

  package mutating func bytes(of name: String) -> [UInt8]? { read(name).occurrence.value }

  package mutating func value(of name: String) throws(UsageError) -> String? {
    let (option, occurrence) = read(name)
    guard let bytes = occurrence.value else { return nil }
    let text = try Self.text(bytes, occurrence.label)
    guard let choices = option.choices else { return text }
    return try ArgumentValue(text, for: occurrence.label).choice(of: choices)
  }

  package mutating func number(of name: String) throws(UsageError) -> UInt64? {
    bytes(of: name) == nil ? nil : try unsigned(name)
  }

  package mutating func time(of name: String) throws(UsageError) -> Duration? {
    bytes(of: name) == nil ? nil : try duration(name)
  }

  // MARK: Values that are required or have a default

  /// Returns the option's text, which must not be empty.
  package mutating func string(_ name: String) throws(UsageError) -> String {
    if let text = try value(of: name), !text.isEmpty { return text }
    throw try invalid(name, expected: "a nonempty value")
  }

  /// Returns a path, resolving it against the config file's directory if it came from that file.
  package mutating func path(_ name: String) throws(UsageError) -> String {
    let path = try string(name)
    guard !path.hasPrefix("/"), let file = read(name).occurrence.location?.file,
      let slash = file.lastIndex(of: "/")
    else { return path }
    return String(file[...slash]) + path
  }

  package mutating func unsigned(_ name: String) throws(UsageError) -> UInt64 {
    switch try require(name) {
    case (.number, let value): try value.number()
    case (.integer(let range), let value): try value.integer(in: range)
    default: preconditionFailure("--\(name) is not an integer")
    }
  }

  /// Returns an integer option, clamped to `Int.max`.
  package mutating func integer(_ name: String) throws(UsageError) -> Int {
    Int(clamping: try unsigned(name))
  }

  package mutating func decimal(_ name: String) throws(UsageError) -> Double {
    guard case (.decimal(let range), let value) = try require(name) else {
      preconditionFailure("--\(name) is not a decimal number")
    }
    return try value.decimal(in: range)
  }

  package mutating func duration(_ name: String) throws(UsageError) -> Duration {
    guard case (.duration(let range, let unit), let value) = try require(name) else {
      preconditionFailure("--\(name) is not a duration")
    }
    return try value.duration(in: range, defaultUnit: unit)
  }

  package mutating func size(_ name: String) throws(UsageError) -> Int {
    guard case (.size(let range, let unit), let value) = try require(name) else {
      preconditionFailure("--\(name) is not a size")
    }
    return try value.size(in: range, defaultUnit: unit)
  }

  /// Converts the option's text with `transform`.
  ///
  /// If `transform` returns `nil`, throws a usage error that uses `expected` to describe the valid
  /// values.
  package mutating func parse<Value>(
    _ name: String,
    expected: String,
    _ transform: (String) -> Value?
  ) throws(UsageError) -> Value {
    if let text = try value(of: name), let value = transform(text) { return value }
    throw try invalid(name, expected: expected)
  }

  /// Returns an error that names the option's value, its source, and the expected form.
  package mutating func invalid(_ name: String, expected: String) throws(UsageError) -> UsageError {
    try require(name).value.invalid(expected: expected)
  }

  private mutating func require(
    _ name: String
  ) throws(UsageError) -> (kind: Option.Kind, value: ArgumentValue) {
    guard let text = try value(of: name) else {
      throw UsageError("--\(name) is missing" + (file.map { " from \($0)" } ?? ""), hint: hint)
    }
    let (option, occurrence) = read(name)
    return (option.kind, ArgumentValue(text, for: occurrence.label))
  }

  /// Marks the option as read and returns its last occurrence, or its default.
  private mutating func read(_ name: String) -> (option: Option, occurrence: Occurrence) {
    guard let option = table.first(where: { $0.name == name }) else {
      preconditionFailure("--\(name) is not in the option table")
    }
    namesRead.insert(name)
    let fallback = Occurrence(name: name, value: option.defaultValue.map { Array($0.utf8) })
    return (option, occurrences.last { $0.name == name } ?? fallback)
  }
}

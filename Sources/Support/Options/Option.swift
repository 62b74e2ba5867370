/// A row of a command's option table, which drives parsing, help, completion, and config files.
package struct Option: Sendable {
  /// The type of an option's value.
  package enum Kind: Sendable {
    case flag
    /// Any text, shown in the help as the given placeholder.
    case text(String)
    case choice([String])
    /// A flag that may also be written as `--name=choice`.
    case optionalChoice([String])
    /// Any unsigned integer. Commas are ignored, so `84,120` can be pasted from a table.
    case number(String)
    case integer(ClosedRange<UInt64>)
    case decimal(ClosedRange<Double>)
    /// A duration, rounded up to milliseconds.
    ///
    /// The value must include a unit unless `defaultUnit` is set.
    case duration(ClosedRange<Duration>, defaultUnit: String? = nil)
    /// A byte count.
    ///
    /// The value must include a unit unless `defaultUnit` is set.
    case size(ClosedRange<Int>, defaultUnit: String? = nil)
  }

  package static let help = Option("help", short: "h", help: "Show this help")
  package static let version = Option("version", help: "Print the version")

  package let name: String
  package let kind: Kind
  let short: Unicode.Scalar?
  let defaultValue: String?
  let summary: String?

  /// Creates an option, which is hidden from help and completion if `help` is `nil`.
  package init(
    _ name: String,
    _ kind: Kind = .flag,
    short: Unicode.Scalar? = nil,
    default defaultValue: String? = nil,
    help: String?
  ) {
    self.name = name
    self.kind = kind
    self.short = short
    self.defaultValue = defaultValue
    summary = help
  }

  /// The valid values, or `nil` if they aren't a fixed set.
  package var choices: [String]? {
    switch kind {
    case .choice(let choices), .optionalChoice(let choices): choices
    default: nil
    }
  }

  /// Returns the name of the option's environment variable, such as `KVD_DATA_DIR`.
  package func variable(prefix: String) -> String {
    prefix + String(name.uppercased().map { $0 == "-" ? "_" : $0 })
  }

  var requiresValue: Bool {
    switch kind {
    case .flag, .optionalChoice: false
    default: true
    }
  }

  /// The option as it appears in the help, such as `-n, --limit N`.
  var synopsis: String {
    let value =
      switch kind {
      case .flag: ""
      case .text(let placeholder), .number(let placeholder): " " + placeholder
      case .choice(let choices): " " + choices.joined(separator: "|")
      case .optionalChoice(let choices): "[=\(choices.joined(separator: "|"))]"
      case .integer, .decimal: " N"
      case .duration: " DURATION"
      case .size: " SIZE"
      }
    return (short.map { "-\($0), " } ?? "") + "--\(name)\(value)"
  }
}

extension [Option] {
  /// The names of the options shown in help, each formatted as `--name`.
  package var visibleNames: [String] { filter { $0.summary != nil }.map { "--\($0.name)" } }
}

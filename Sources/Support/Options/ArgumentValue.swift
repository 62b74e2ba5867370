import RoostBase

/// The text of an option or positional argument, with conversions that report usage errors.
package struct ArgumentValue {
  private let text: String
  private let label: String

  /// Creates a value that error messages refer to as `label`.
  package init(_ text: String, for label: String) {
    self.text = text
    self.label = label
  }

  /// Returns an error that names the value and the expected form.
  package func invalid(expected: String) -> UsageError {
    let escaped = Escaping.field(Array(text.utf8))
    return UsageError("invalid value '\(escaped)' for \(label): expected \(expected)")
  }

  package func choice(of choices: [String]) throws(UsageError) -> String {
    if choices.contains(text) { return text }
    let list = (choices.count > 1 ? "one of " : "") + choices.joined(separator: ", ")
    throw invalid(expected: list + Spelling.suggestion(for: text, among: choices))
  }

  /// Parses an unsigned integer with optional thousands separators.
  func number() throws(UsageError) -> UInt64 {
    let groups = text.split(separator: ",", omittingEmptySubsequences: false)
    let isGroupedByThousands =
      (1...3).contains(groups[0].count) && groups.dropFirst().allSatisfy { $0.count == 3 }
    if groups.count == 1 || isGroupedByThousands, let number = UInt64(groups.joined()) {
      return number
    }
    throw invalid(expected: "an unsigned 64-bit integer")
  }

  package func integer(in range: ClosedRange<UInt64>) throws(UsageError) -> UInt64 {
    if let number = UInt64(text), range.contains(number) { return number }
    throw invalid(expected: "an integer from \(range.lowerBound) to \(range.upperBound)")
  }

  func decimal(in range: ClosedRange<Double>) throws(UsageError) -> Double {
    if let number = Double(text), range.contains(number) { return number }
    throw invalid(expected: "a number from \(range.lowerBound) to \(range.upperBound)")
  }

  /// Parses a duration and rounds it up to milliseconds.
  package func duration(
    in range: ClosedRange<Duration>,
    defaultUnit: String?
  ) throws(UsageError) -> Duration {
    let low = range.lowerBound.attoseconds
    let high = range.upperBound.attoseconds
    if let time = Units.time.parse(text, defaultUnit: defaultUnit), (low...high).contains(time) {
      let millisecond = Duration.milliseconds(1).attoseconds
      return Duration(attoseconds: (time + millisecond - 1) / millisecond * millisecond)
    }
    let bounds = "from \(Units.time.format(low)) to \(Units.time.format(high))"
    throw invalid(expected: "a duration \(bounds) with a unit (ms, s, m, h, d)")
  }

  package func size(in range: ClosedRange<Int>, defaultUnit: String?) throws(UsageError) -> Int {
    let low = Int128(range.lowerBound)
    let high = Int128(range.upperBound)
    // A bare number may have thousands separators.
    let plain = (try? number()).map { "\($0)" } ?? text
    if let size = Units.bytes.parse(plain, defaultUnit: defaultUnit), (low...high).contains(size) {
      return Int(size)
    }
    let bounds = "from \(Units.bytes.format(low)) to \(Units.bytes.format(high))"
    throw invalid(expected: "a size \(bounds) with a unit (such as KiB, MiB, GiB)")
  }
}

import RoostBase
import RoostCLI
import RoostPlatform
import RoostWire

/// A parser for the JSON Lines that `kvctl export` writes.
final class ImportReader {
  /// An error for an input line that isn't in the export format.
  struct InvalidLineError: Error, CustomStringConvertible {
    let description: String
  }

  /// The maximum line length, which fits the largest key and value with every byte escaped.
  private static let lineLimit =
    6 * (CommandLimits.valueByteCount + CommandLimits.keyByteCount) + 1024
  private static let keyStart = Array(#"{"key":""#.utf8)
  private static let valueStart = Array(#"","value":""#.utf8)
  private static let lineEnd = Array(#""}"#.utf8)

  private let lines: InputLines
  /// The number of the last line that was read, starting at 1.
  private(set) var lineNumber = 0

  /// Opens `path`, or standard input if it is `nil`.
  init(_ path: [UInt8]?) throws { lines = try InputLines(of: path, limit: Self.lineLimit) }

  /// Returns the key and value of the next line that isn't blank, or `nil` at the end of the input.
  func next() throws -> (key: [UInt8], value: [UInt8])? {
    while let line = try lines.next() {
      lineNumber += 1
      guard line.contains(where: { $0 > 32 }) else { continue }
      let (key, value) = try Self.parsePlain(line) ?? parse(line)
      guard (1...CommandLimits.keyByteCount).contains(key.count) else {
        throw invalid("key has \(key.count) bytes; expected 1 to \(CommandLimits.keyByteCount)")
      }
      guard value.count <= InputValue.limit else {
        throw invalid("value has \(value.count) bytes; the limit is \(InputValue.limit)")
      }
      return (key, value)
    }
    return nil
  }

  private func parse(_ line: [UInt8]) throws -> (key: [UInt8], value: [UInt8]) {
    let object: JSON
    do throws(JSONError) { object = try JSON(decoding: line) } catch {
      throw invalid("invalid JSON at byte \(error.offset): \(error.reason)")
    }
    guard let key = object["key"]?.bytes, let value = object["value"]?.bytes else {
      throw invalid("expected 'key' and 'value' fields with text or base64 data")
    }
    return (key, value)
  }

  /// Parses `{"key":"K","value":"V"}` without building a JSON value, or returns `nil` if the line
  /// has another layout, an escape, or a byte that isn't printable ASCII.
  static func parsePlain(_ line: [UInt8]) -> (key: [UInt8], value: [UInt8])? {
    func endOfText(from start: Int) -> Int {
      line[start...].firstIndex {
        $0 < 32 || $0 > 126 || $0 == UInt8(ascii: "\"") || $0 == UInt8(ascii: "\\")
      } ?? line.count
    }
    guard line.starts(with: keyStart) else { return nil }
    let key = keyStart.count..<endOfText(from: keyStart.count)
    guard line[key.upperBound...].starts(with: valueStart) else { return nil }
    let valueOffset = key.upperBound + valueStart.count
    let value = valueOffset..<endOfText(from: valueOffset)
    guard line[value.upperBound...].elementsEqual(lineEnd) else { return nil }
    return (Array(line[key]), Array(line[value]))
  }

  private func invalid(_ reason: String) -> InvalidLineError {
    InvalidLineError(description: "line \(lineNumber): \(reason)")
  }
}

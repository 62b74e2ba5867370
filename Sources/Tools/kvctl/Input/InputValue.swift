import RoostCLI
import RoostPlatform
import RoostWire

/// A value as the command line names it: itself, `-` for standard input, or `@FILE`.
enum InputValue {
  static let limit = CommandLimits.valueByteCount

  /// The bytes that a word stands for; `@@x` is the text `@x`.
  static func read(_ word: [UInt8]) throws(UsageError) -> [UInt8] {
    let at = UInt8(ascii: "@")
    let value: [UInt8]?
    let name: String
    do throws(SystemError) {
      if word == [UInt8(ascii: "-")] {
        name = "standard input"
        value = try Process.readInput(limit: limit)
      } else if word.first == at, word.count > 1 {
        guard word[1] != at else { return Array(word.dropFirst()) }
        name = String(decoding: word.dropFirst(), as: UTF8.self)
        value = try WholeFile.read(Array(word.dropFirst()), limit: limit)
      } else {
        return word
      }
    } catch {
      throw UsageError("\(error); nothing was sent")
    }
    guard let value else {
      throw UsageError("\(name) is too long: the limit is \(limit) bytes; nothing was sent")
    }
    return value
  }
}

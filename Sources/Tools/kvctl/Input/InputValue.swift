import RoostCLI
import RoostPlatform
import RoostWire

/// A value argument, which is a literal, `-` for standard input, or `@FILE`.
enum InputValue {
  static let limit = CommandLimits.valueByteCount

  /// Returns the bytes that the argument refers to, treating `@@x` as the literal `@x`.
  static func read(_ argument: [UInt8]) throws(UsageError) -> [UInt8] {
    let atSign = UInt8(ascii: "@")
    let value: [UInt8]?
    let name: String
    do throws(SystemError) {
      if argument == [UInt8(ascii: "-")] {
        name = "standard input"
        value = try Process.readInput(limit: limit)
      } else if argument.first == atSign, argument.count > 1 {
        guard argument[1] != atSign else { return Array(argument.dropFirst()) }
        name = String(decoding: argument.dropFirst(), as: UTF8.self)
        value = try WholeFile.read(Array(argument.dropFirst()), limit: limit)
      } else {
        return argument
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

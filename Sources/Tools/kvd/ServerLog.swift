import RoostCLI
import RoostNode
import RoostPlatform
import Synchronization

/// Lines for the operator on standard error: date, time, level and a sentence.
enum ServerLog {
  /// One JSON object a line, for programs that collect logs.
  static let isJSON = Atomic(false)

  static func write(_ level: LogLevel, _ text: String) {
    // `systemctl status` shows the newest line.
    ServiceManager.notify("STATUS=\(text.prefix { $0 != "\n" })", mayWait: false)
    let time = timestamp()
    guard isJSON.load(ordering: .relaxed) else {
      return Process.complain("\(time) \(level.rawValue) \(text)")
    }
    Process.complain(
      "{\"time\":\"\(time)\",\"level\":\"\(level.rawValue)\",\"text\":\"\(escaped(text))\"}"
    )
  }

  /// The wall clock as RFC 3339 has it, to the millisecond.
  private static func timestamp() -> String {
    let (seconds, milliseconds) = Machine.wallClock()
    let fraction = String(1000 + milliseconds).dropFirst()
    return "\(CalendarTime(second: UInt64(seconds)).description.dropLast()).\(fraction)Z"
  }

  private static func escaped(_ text: String) -> String {
    var result = ""
    for scalar in text.unicodeScalars {
      switch scalar {
      case "\"": result += "\\\""
      case "\\": result += "\\\\"
      case "\n": result += "\\n"
      case "\t": result += "\\t"
      case _ where scalar.value < 0x20:
        result += "\\u00" + (scalar.value < 16 ? "0" : "") + String(scalar.value, radix: 16)
      default: result.unicodeScalars.append(scalar)
      }
    }
    return result
  }
}

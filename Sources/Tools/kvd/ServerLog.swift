import RoostBase
import RoostCLI
import RoostNode
import RoostPlatform
import Synchronization

/// Writes log messages to standard error with a timestamp and level.
enum ServerLog {
  /// Whether to write one JSON object per line, for log collectors.
  static let isJSON = Atomic(false)

  static func write(_ level: RoostLogLevel, _ text: String) {
    // Show the latest message in `systemctl status`.
    ServiceManager.notify("STATUS=\(text.prefix { $0 != "\n" })", blocking: false)
    let time = timestamp()
    guard isJSON.load(ordering: .relaxed) else {
      return Process.printError("\(time) \(level.rawValue) \(text)")
    }
    let line = JSON.members(
      ("time", .string(time)),
      ("level", .string(level.rawValue)),
      ("text", .string(text))
    )
    Process.printError(String(decoding: line.encoded(), as: UTF8.self))
  }

  /// Returns the current time in RFC 3339 format with millisecond precision.
  private static func timestamp() -> String {
    let (seconds, milliseconds) = SystemClock.wallClock()
    let fraction = String(1000 + milliseconds).dropFirst()
    return "\(CalendarTime(second: UInt64(seconds)).description.dropLast()).\(fraction)Z"
  }
}

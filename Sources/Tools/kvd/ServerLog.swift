import RoostBase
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
      return Process.printError("\(time) \(level.rawValue) \(text)")
    }
    let line = JSON.members(
      ("time", .text(time)),
      ("level", .text(level.rawValue)),
      ("text", .text(text))
    )
    Process.printError(String(decoding: line.encoded(), as: UTF8.self))
  }

  /// The wall clock as RFC 3339 has it, to the millisecond.
  private static func timestamp() -> String {
    let (seconds, milliseconds) = SystemClock.wallClock()
    let fraction = String(1000 + milliseconds).dropFirst()
    return "\(CalendarTime(second: UInt64(seconds)).description.dropLast()).\(fraction)Z"
  }
}

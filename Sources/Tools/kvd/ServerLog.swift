import RoostBase
import RoostCLI
import RoostNode
import RoostPlatform
import Synchronization

/// Writes log messages to standard error with a timestamp and level.
///
/// If the reader falls behind, messages are dropped and counted, so that the node never waits.
enum ServerLog {
  /// Whether to write one JSON object per line, for log collectors.
  static let isJSON = Atomic(false)
  /// The output that didn't fit, and the number of messages that were dropped after it.
  private static let backlog = Mutex((bytes: [UInt8](), droppedCount: 0))

  /// Logs a message, and waits for the reader only if it says why the process exits.
  static func write(_ level: RoostLogLevel, _ text: String, isLast: Bool = false) {
    let timeout: Int32 = isLast ? 2000 : 0
    // Show the latest message in `systemctl status`.
    ServiceManager.notify("STATUS=\(text.prefix { $0 != "\n" })", blocking: false)
    backlog.withLock { backlog in
      StandardStreams.drainToStandardError(&backlog.bytes, milliseconds: timeout)
      guard backlog.bytes.isEmpty else {
        backlog.droppedCount += 1
        return
      }
      if backlog.droppedCount > 0 {
        let notice = "dropped \(backlog.droppedCount) log messages that could not be written"
        backlog = (line(.warning, notice), 0)
      }
      backlog.bytes += line(level, text)
      StandardStreams.drainToStandardError(&backlog.bytes, milliseconds: timeout)
    }
  }

  private static func line(_ level: RoostLogLevel, _ text: String) -> [UInt8] {
    let time = timestamp()
    guard isJSON.load(ordering: .relaxed) else {
      return Array("\(time) \(level.rawValue) \(text)\n".utf8)
    }
    let line = JSON.members(
      ("time", .string(time)),
      ("level", .string(level.rawValue)),
      ("text", .string(text))
    )
    return line.encoded() + [UInt8(ascii: "\n")]
  }

  /// Returns the current time in RFC 3339 format with millisecond precision.
  private static func timestamp() -> String {
    let (seconds, milliseconds) = SystemClock.wallClock()
    let fraction = String(1000 + milliseconds).dropFirst()
    return "\(CalendarTime(second: UInt64(seconds)).description.dropLast()).\(fraction)Z"
  }
}

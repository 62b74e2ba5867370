import RoostLibc
import RoostPlatform

/// Formats timestamps in the local time zone.
package enum LocalTime {
  private static let months = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
  ]

  private struct Components {
    let year: Int32
    let month: Int
    let day: Int32
    let timeFields: [String]
  }

  /// Formats a past time as `14:02:11` if it was today, or as `12 Dec 14:02` otherwise.
  package static func text(nanosecondsAgo age: UInt64) -> String {
    let now = time(nil)
    let today = components(of: now)
    let date = components(of: now - Int(clamping: age / 1_000_000_000))
    let isToday = (today.year, today.month, today.day) == (date.year, date.month, date.day)
    return isToday
      ? date.timeFields.joined(separator: ":")
      : "\(date.day) \(months[date.month]) \(date.timeFields[0]):\(date.timeFields[1])"
  }

  /// Returns the local time of day `nanoseconds` ago, such as `14:02:11`.
  package static func timeOfDay(ago nanoseconds: UInt64) -> String {
    let now = SystemClock.wallClock()
    var timestamp = time_t(now.seconds)
    let ageMilliseconds = nanoseconds / 1_000_000
    let seconds = Int(ageMilliseconds / 1000)
    let milliseconds = Int(ageMilliseconds % 1000)
    timestamp -= seconds + (milliseconds > now.milliseconds ? 1 : 0)
    return components(of: timestamp).timeFields.joined(separator: ":")
  }

  private static func components(of timestamp: time_t) -> Components {
    var timestamp = timestamp
    var components = unsafe tm()
    // SAFETY: Both pointers refer to locals, and only integer fields are copied from the result.
    _ = unsafe localtime_r(&timestamp, &components)
    return unsafe Components(
      year: components.tm_year,
      month: Int(components.tm_mon) % 12,
      day: components.tm_mday,
      timeFields: [components.tm_hour, components.tm_min, components.tm_sec]
        .map { ($0 < 10 ? "0" : "") + "\($0)" }
    )
  }
}

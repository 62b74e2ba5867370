import RoostLibc

/// Formats timestamps in the local time zone.
package enum LocalTime {
  private static let months = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
  ]

  private struct Components {
    let year: Int32
    let month: Int
    let day: Int32
    let timeFields: [Int32]
  }

  /// Formats a past time as `14:02:11` if it was today, or as `12 Dec 14:02` otherwise.
  package static func text(nanosecondsAgo age: UInt64) -> String {
    let now = time(nil)
    let (today, date) = (
      components(of: now), components(of: now - Int(clamping: age / 1_000_000_000))
    )
    let timeFields = date.timeFields.map { ($0 < 10 ? "0" : "") + "\($0)" }
    let isToday = (today.year, today.month, today.day) == (date.year, date.month, date.day)
    return isToday
      ? timeFields.joined(separator: ":")
      : "\(date.day) \(months[date.month]) \(timeFields[0]):\(timeFields[1])"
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
    )
  }
}

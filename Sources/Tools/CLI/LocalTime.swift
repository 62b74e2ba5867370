import RoostLibc

/// Moments as people at this machine read them.
package enum LocalTime {
  private static let months = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
  ]

  /// A moment's place in the calendar and on the clock.
  private struct Parts {
    let year: Int32
    let month: Int
    let day: Int32
    let clock: [Int32]
  }

  /// The moment so many nanoseconds ago: `14:02:11` today, else `12 Dec 14:02`.
  package static func text(nanosecondsAgo age: UInt64) -> String {
    let now = time(nil)
    let (today, then) = (parts(of: now), parts(of: now - Int(clamping: age / 1_000_000_000)))
    let clock = then.clock.map { ($0 < 10 ? "0" : "") + "\($0)" }
    let isToday = (today.year, today.month, today.day) == (then.year, then.month, then.day)
    return isToday
      ? clock.joined(separator: ":")
      : "\(then.day) \(months[then.month]) \(clock[0]):\(clock[1])"
  }

  private static func parts(of moment: time_t) -> Parts {
    var moment = moment
    var parts = unsafe tm()
    // SAFETY: the call reads one number and fills one struct, whose numbers are copied.
    _ = unsafe localtime_r(&moment, &parts)
    return unsafe Parts(
      year: parts.tm_year,
      month: Int(parts.tm_mon) % 12,
      day: parts.tm_mday,
      clock: [parts.tm_hour, parts.tm_min, parts.tm_sec]
    )
  }
}

import RoostLibc

/// A UTC timestamp with one-second precision, formatted as `2026-12-17T13:59:00Z`.
package struct CalendarTime: Equatable, Sendable, CustomStringConvertible {
  /// Seconds since 1970.
  package let second: UInt64

  package init(second: UInt64) { self.second = second }

  package var description: String {
    var time = time_t(clamping: second)
    // SAFETY: `gmtime_r` doesn't keep either pointer, and only integer fields are read.
    var parts = unsafe tm()
    guard unsafe gmtime_r(&time, &parts) != nil else { return "\(second) seconds after 1970" }
    let year = unsafe Int(parts.tm_year) + 1900
    let fields = unsafe [
      parts.tm_mon + 1, parts.tm_mday, parts.tm_hour, parts.tm_min, parts.tm_sec,
    ]
    let padded = fields.map { $0 < 10 ? "0\($0)" : "\($0)" }
    return "\(year)-\(padded[0])-\(padded[1])T\(padded[2]):\(padded[3]):\(padded[4])Z"
  }
}

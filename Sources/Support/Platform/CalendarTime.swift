import RoostLibc

/// A UTC timestamp with one-second precision, formatted as `2026-12-17T13:59:00Z`.
package struct CalendarTime: Equatable, Sendable, CustomStringConvertible {
  /// Seconds since 1970.
  package let second: UInt64

  package init(second: UInt64) { self.second = second }

  /// Parses a timestamp, or returns `nil` if it is invalid or earlier than 1970.
  package init?(_ text: String) {
    let fields = text.split { "-T:Z".contains($0) }.compactMap { Int32($0) }
    guard text.utf8.count == 20, fields.count == 6 else { return nil }
    // SAFETY: only integer fields are set, and `timegm` doesn't keep the pointer.
    var parts = unsafe tm()
    unsafe (parts.tm_year, parts.tm_mon) = (fields[0] - 1900, fields[1] - 1)
    unsafe (parts.tm_mday, parts.tm_hour) = (fields[2], fields[3])
    unsafe (parts.tm_min, parts.tm_sec) = (fields[4], fields[5])
    guard let second = UInt64(exactly: unsafe timegm(&parts)) else { return nil }
    self.second = second
    // `timegm` normalizes dates such as February 30, so validate with a round trip.
    guard description == text else { return nil }
  }

  package var description: String {
    // SAFETY: `gmtime_r` doesn't keep either pointer, and only integer fields are read.
    var (time, parts) = (time_t(clamping: second), unsafe tm())
    guard unsafe gmtime_r(&time, &parts) != nil else { return "\(second) seconds after 1970" }
    let year = unsafe Int(parts.tm_year) + 1900
    let fields = unsafe [
      parts.tm_mon + 1, parts.tm_mday, parts.tm_hour, parts.tm_min, parts.tm_sec,
    ]
    let padded = fields.map { $0 < 10 ? "0\($0)" : "\($0)" }
    return "\(year)-\(padded[0])-\(padded[1])T\(padded[2]):\(padded[3]):\(padded[4])Z"
  }
}

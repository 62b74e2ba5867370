/// A moment of the calendar, as `2026-12-17T13:59:00Z`.
package struct CalendarTime: Equatable, Sendable, CustomStringConvertible {
  /// Seconds since 1970.
  package let second: UInt64

  package init(second: UInt64) { self.second = second }

  /// Reads the written form; nil if it is none.
  package init?(_ text: String) {
    let bytes = Array(text.utf8)
    guard bytes.count == 20, bytes[19] == UInt8(ascii: "Z") else { return nil }
    for (place, mark) in [(4, "-"), (7, "-"), (10, "T"), (13, ":"), (16, ":")]
    where bytes[place] != mark.utf8.first { return nil }
    let numbers = [0..<4, 5..<7, 8..<10, 11..<13, 14..<16, 17..<19].map { range in
      Int(String(decoding: bytes[range], as: UTF8.self)) ?? -1
    }
    let (year, month, day) = (numbers[0], numbers[1], numbers[2])
    guard year >= 1970, (1...12).contains(month), (1...31).contains(day),
      (0..<24).contains(numbers[3]), (0..<60).contains(numbers[4]), (0..<60).contains(numbers[5])
    else { return nil }
    let days = Self.days(year, month, day)
    guard Self.date(ofDay: days) == (year, month, day) else { return nil }
    second = UInt64(days * 86_400 + numbers[3] * 3600 + numbers[4] * 60 + numbers[5])
  }

  package var description: String {
    let (year, month, day) = Self.date(ofDay: Int(second / 86_400))
    let rest = Int(second % 86_400)
    let parts = [month, day, rest / 3600, rest / 60 % 60, rest % 60].map {
      $0 < 10 ? "0\($0)" : "\($0)"
    }
    return "\(year)-\(parts[0])-\(parts[1])T\(parts[2]):\(parts[3]):\(parts[4])Z"
  }

  /// Days since 1970, counted in years that begin in March, so that leap days come last.
  private static func days(_ year: Int, _ month: Int, _ day: Int) -> Int {
    let year = month > 2 ? year : year - 1
    let (era, yearOfEra) = (year / 400, year % 400)
    let dayOfYear = (153 * ((month + 9) % 12) + 2) / 5 + day - 1
    return era * 146_097 + yearOfEra * 365 + yearOfEra / 4 - yearOfEra / 100 + dayOfYear - 719_468
  }

  private static func date(ofDay days: Int) -> (Int, Int, Int) {
    let days = days + 719_468
    let (era, dayOfEra) = (days / 146_097, days % 146_097)
    let yearOfEra = (dayOfEra - dayOfEra / 1460 + dayOfEra / 36_524 - dayOfEra / 146_096) / 365
    let dayOfYear = dayOfEra - (365 * yearOfEra + yearOfEra / 4 - yearOfEra / 100)
    let month = (5 * dayOfYear + 2) / 153
    let day = dayOfYear - (153 * month + 2) / 5 + 1
    let real = month < 10 ? month + 3 : month - 9
    return (era * 400 + yearOfEra + (real <= 2 ? 1 : 0), real, day)
  }
}

/// Numbers and lists as people read them; the page, `kvctl` and the reasons of health checks all say them alike.
package enum HumanFormat {
  /// A number with commas: `84,120,331`.
  package static func count(_ number: UInt64) -> String {
    let digits = String(number)
    var text = ""
    for (place, digit) in digits.enumerated() {
      if place > 0, (digits.count - place) % 3 == 0 { text.append(",") }
      text.append(digit)
    }
    return text
  }

  /// `0.4 ms`, `41 s`, `6 h`, `12 d`: never more digits than matter.
  package static func time(_ nanoseconds: UInt64) -> String {
    let microseconds = nanoseconds / 1000
    switch microseconds {
    case ..<10_000: return tenths(microseconds / 100) + " ms"
    case ..<1_000_000: return "\(microseconds / 1000) ms"
    case ..<10_000_000: return tenths(microseconds / 100_000) + " s"
    case ..<120_000_000: return "\(microseconds / 1_000_000) s"
    case ..<7_200_000_000: return "\(microseconds / 60_000_000) min"
    case ..<172_800_000_000: return "\(microseconds / 3_600_000_000) h"
    default: return "\(microseconds / 86_400_000_000) d"
    }
  }

  /// `91 B`, `1.1 KB`, `812 MB`: steps of 1024.
  package static func bytes(_ count: UInt64) -> String {
    guard count >= 1024 else { return "\(count) B" }
    var unit = 0
    var value = count
    while value >= 1024 * 1024, unit < 3 {
      value /= 1024
      unit += 1
    }
    let name = ["KB", "MB", "GB", "TB"][unit]
    return value < 10 * 1024 ? "\(tenths(value * 10 / 1024)) \(name)" : "\(value / 1024) \(name)"
  }

  private static func tenths(_ number: UInt64) -> String { "\(number / 10).\(number % 10)" }

  /// Items as a sentence has them: `1, 2 and 3`.
  package static func list(_ items: [String]) -> String {
    guard items.count > 1, let last = items.last else { return items.first ?? "" }
    return items.dropLast().joined(separator: ", ") + " and " + last
  }

  /// Small numbers as words: `three`, but `13`.
  package static func spelledOut(_ number: Int) -> String {
    let words = [
      "no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten",
      "eleven", "twelve",
    ]
    return words.indices.contains(number) ? words[number] : "\(number)"
  }
}

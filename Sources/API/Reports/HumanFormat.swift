package import RoostBase

/// Human-readable formatting shared by the dashboard, `kvctl`, and health checks.
package enum HumanFormat {
  /// Formats a number with thousands separators, such as `84,120,331`.
  package static func count(_ number: UInt64) -> String {
    let digits = String(number)
    var text = ""
    for (index, digit) in digits.enumerated() {
      if index > 0, (digits.count - index) % 3 == 0 { text.append(",") }
      text.append(digit)
    }
    return text
  }

  /// Formats a number with a noun, such as `1 key` or `2,408 keys`.
  package static func count(_ number: UInt64, _ noun: String) -> String {
    "\(count(number)) \(noun)\(number == 1 ? "" : "s")"
  }

  /// Returns the start of a sentence about nodes, such as `Node 1 is` or `Nodes 1 and 2 are`.
  package static func subject(_ nodes: [NodeID]) -> String {
    let names = list(nodes.map { "\($0)" })
    return nodes.count == 1 ? "Node \(names) is" : "Nodes \(names) are"
  }

  /// Formats a duration in a suitable unit, such as `0.4 ms`, `41 s`, `6 h`, or `12 d`.
  package static func time(_ nanoseconds: UInt64) -> String {
    let microseconds = nanoseconds / 1000
    switch microseconds {
    case ..<10_000: return formatTenths(microseconds / 100) + " ms"
    case ..<1_000_000: return "\(microseconds / 1000) ms"
    case ..<10_000_000: return formatTenths(microseconds / 100_000) + " s"
    case ..<120_000_000: return "\(microseconds / 1_000_000) s"
    case ..<7_200_000_000: return "\(microseconds / 60_000_000) min"
    case ..<172_800_000_000: return "\(microseconds / 3_600_000_000) h"
    default: return "\(microseconds / 86_400_000_000) d"
    }
  }

  /// Formats a byte count in powers of 1024, such as `91 B`, `1.1 KiB`, or `812 MiB`.
  package static func bytes(_ count: UInt64) -> String {
    guard count >= 1024 else { return "\(count) B" }
    var unit = 0
    var value = count
    while value >= 1024 * 1024, unit < 3 {
      value /= 1024
      unit += 1
    }
    let name = ["KiB", "MiB", "GiB", "TiB"][unit]
    return value < 10 * 1024
      ? "\(formatTenths(value * 10 / 1024)) \(name)" : "\(value / 1024) \(name)"
  }

  private static func formatTenths(_ number: UInt64) -> String { "\(number / 10).\(number % 10)" }

  /// Joins items into an English list, such as `1, 2 and 3`.
  package static func list(_ items: [String]) -> String {
    guard items.count > 1, let last = items.last else { return items.first ?? "" }
    return items.dropLast().joined(separator: ", ") + " and " + last
  }

  /// Spells out numbers up to twelve, using "no" for 0, and formats other numbers as digits.
  package static func spelledOut(_ number: Int) -> String {
    let numberNames = [
      "no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten",
      "eleven", "twelve",
    ]
    return numberNames.indices.contains(number) ? numberNames[number] : "\(number)"
  }

  /// Returns a sentence that names the nodes whose statuses didn't arrive in time.
  package static func lateStatuses(of nodes: [NodeID]) -> String {
    let names = list(nodes.map { "\($0)" })
    return nodes.count == 1
      ? "The status of node \(names) is late." : "The statuses of nodes \(names) are late."
  }
}

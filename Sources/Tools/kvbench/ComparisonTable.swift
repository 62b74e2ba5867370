/// Formats benchmark results from several systems as a Markdown table of medians and ratios.
///
/// Each result's tag names the system and the workload, such as `etcd35 put:64`. The first system
/// is the baseline. Every other value is followed by the ratio of the baseline to that value.
struct ComparisonTable {
  /// A result field and its display format.
  private struct Metric {
    var field: String
    var name: String
    var digits: Int
  }

  private static let metrics = [
    Metric(field: "per_second", name: "ops/s", digits: 0),
    Metric(field: "p50_us", name: "p50 us", digits: 0),
    Metric(field: "p99_us", name: "p99 us", digits: 0),
    Metric(field: "handover_p50_us", name: "handover p50 us", digits: 0),
    Metric(field: "events_per_second", name: "events/s", digits: 0),
    Metric(field: "event_p50_us", name: "event p50 us", digits: 0),
    Metric(field: "server_cpu_s_per_100k", name: "server CPU s per 100k ops", digits: 2),
    Metric(field: "median_ms", name: "time to first write (ms)", digits: 0),
    Metric(field: "max_ms", name: "max time to first write (ms)", digits: 0),
    Metric(field: "rss_mb_1", name: "min node RSS (MB)", digits: 0),
    Metric(field: "rss_mb_3", name: "max node RSS (MB)", digits: 0),
    Metric(field: "milliseconds", name: "time to first write (ms)", digits: 0),
  ]

  private var systems: [String] = []
  private var workloads: [String] = []
  /// The samples from all runs, keyed by system, workload, and field.
  private var values: [String: [Double]] = [:]

  init(lines: [Substring]) {
    for line in lines {
      let fields = Self.fields(of: line)
      guard let tag = fields["tag"], let space = tag.firstIndex(of: " ") else { continue }
      let (system, workload) = (String(tag[..<space]), String(tag[tag.index(after: space)...]))
      let label = fields["part"].map { "\(workload) \($0)" } ?? workload
      if !systems.contains(system) { systems.append(system) }
      if !workloads.contains(label) { workloads.append(label) }
      for (name, text) in fields {
        guard let number = Double(text) else { continue }
        values[Self.sampleKey(system, label, name), default: []].append(number)
      }
    }
  }

  private static func sampleKey(_ system: String, _ workload: String, _ field: String) -> String {
    "\(system)|\(workload)|\(field)"
  }

  private func median(_ system: String, _ workload: String, _ field: String) -> Double? {
    guard let samples = values[Self.sampleKey(system, workload, field)]?.sorted(), !samples.isEmpty
    else {
      return nil
    }
    let middle = samples.count / 2
    return samples.count % 2 == 1 ? samples[middle] : (samples[middle - 1] + samples[middle]) / 2
  }

  var markdown: String {
    guard let first = systems.first else { return "no tagged results found\n" }
    var text = "| workload | | " + systems.joined(separator: " | ") + " |\n"
    text += "| --- | --- |" + String(repeating: " --: |", count: systems.count) + "\n"
    for workload in workloads {
      for metric in Self.metrics {
        let cells = systems.map { median($0, workload, metric.field) }
        guard cells.contains(where: { $0 != nil }) else { continue }
        let baseline = median(first, workload, metric.field)
        let row = zip(systems, cells).map { system, value in
          Self.cell(value, baseline: system == first ? nil : baseline, digits: metric.digits)
        }
        text += "| \(workload) | \(metric.name) | " + row.joined(separator: " | ") + " |\n"
      }
    }
    return text
  }

  private static func cell(_ value: Double?, baseline: Double?, digits: Int) -> String {
    guard let value else { return "" }
    let formatted = value.digits(value < 10 ? max(digits, 1) : digits)
    guard let baseline, value > 0 else { return formatted }
    return "\(formatted) (\((baseline / value).digits(2)) x)"
  }

  /// Parses a flat JSON object in the format that `kvbench` prints.
  static func fields(of line: Substring) -> [String: String] {
    var fields: [String: String] = [:]
    var remaining = line.drop { $0 != "{" }.dropFirst()
    while let name = parseString(from: &remaining), remaining.first == ":" {
      remaining = remaining.dropFirst()
      if remaining.first == "\"" {
        fields[name] = parseString(from: &remaining) ?? ""
      } else {
        let number = remaining.prefix { $0 != "," && $0 != "}" }
        fields[name] = String(number)
        remaining = remaining.dropFirst(number.count)
      }
      guard remaining.first == "," else { break }
      remaining = remaining.dropFirst()
    }
    return fields
  }

  private static func parseString(from remaining: inout Substring) -> String? {
    guard remaining.first == "\"" else { return nil }
    remaining = remaining.dropFirst()
    var text = ""
    while let character = remaining.popFirst() {
      if character == "\"" { return text }
      if character == "\\", let next = remaining.popFirst() {
        text.append(next)
      } else {
        text.append(character)
      }
    }
    return nil
  }
}

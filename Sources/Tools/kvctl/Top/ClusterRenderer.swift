import RoostBase
import RoostReports

/// A line of styled text that can be truncated to the terminal width.
struct StyledLine {
  /// ANSI Select Graphic Rendition (SGR) codes.
  enum Style: String {
    case plain = "0"
    case bold = "1"
    case dim = "2"
    case red = "31"
    case green = "32"
    case yellow = "33"
    case blue = "34"
    case magenta = "35"
    case cyan = "36"
  }

  private var parts: [(text: String, style: Style)] = []
  private(set) var count = 0

  init(_ text: String = "", _ style: Style = .plain) { add(text, style) }

  mutating func add(_ text: String, _ style: Style = .plain) {
    guard !text.isEmpty else { return }
    count += text.count
    if let last = parts.last, last.style == style {
      parts[parts.count - 1].text += text
    } else {
      parts.append((text, style))
    }
  }

  /// Appends spaces up to `column`.
  mutating func pad(to column: Int) { add(String(repeating: " ", count: max(0, column - count))) }

  func text(width: Int, hasColors: Bool) -> String {
    var remainingWidth = width
    var output = ""
    for (text, style) in parts where remainingWidth > 0 {
      let visibleText = text.prefix(remainingWidth)
      remainingWidth -= visibleText.count
      let isPlain = !hasColors || style == .plain
      output += isPlain ? String(visibleText) : "\u{1B}[\(style.rawValue)m\(visibleText)\u{1B}[0m"
    }
    return output
  }
}

/// Renders a `kvctl top` frame, with one sparkline per node on a shared time axis.
struct ClusterRenderer {
  let trace: ClusterTrace
  /// The current time in nanoseconds, on the same clock as `trace`.
  let now: UInt64
  let columns: Int
  var showsUnicode = true
  /// Formats the time of day for an age in nanoseconds.
  let formatTime: (UInt64) -> String
  /// The cursor's distance from the newest column, or `nil` to show current values.
  var cursorOffset: Int?

  private static let nameWidth = 12
  private static let captionWidth = 18
  private var status: JSON { trace.status }

  /// The nodes in the latest status report.
  private var nodes: [JSON] { status["nodes"]?.elements ?? [] }
  private var numberWidth: Int {
    max(9, nodes.map { HumanFormat.count($0["last"]?.unsigned ?? 0).count }.max() ?? 0)
  }

  /// The number of columns in a sparkline.
  var sparklineWidth: Int {
    max(8, columns - Self.nameWidth - numberWidth - Self.captionWidth - 4)
  }

  /// Returns at most `limit` lines, dropping the least important sections first.
  func lines(atMost limit: Int) -> [StyledLine] {
    let sparklines = nodes.map(sparkline) + [latency, requests, axis]
    var lines = [verdict, summary]
    let checks = checks
    let history = history
    let usesSpacing = limit >= lines.count + sparklines.count + checks.count + 4
    if usesSpacing { lines.append(StyledLine()) }
    lines += sparklines
    for section in [checks, history] where !section.isEmpty && lines.count + 2 <= limit {
      if usesSpacing { lines.append(StyledLine()) }
      lines += section.prefix(limit - lines.count)
    }
    return Array(lines.prefix(limit))
  }

  // MARK: Text sections

  private var verdict: StyledLine {
    var line: StyledLine
    let staleness = now - min(now, trace.lastUpdateTime)
    if staleness > ClusterTrace.staleThreshold {
      line = StyledLine("No response from any node for \(HumanFormat.time(staleness)).", .red)
      line.add(" Showing stale data.")
    } else {
      let level = ClusterVerdict.Level(rawValue: status["state"]?.string ?? "")
      let style: StyledLine.Style = level == .healthy ? .green : level == .failed ? .red : .yellow
      line = StyledLine(status["finding"]?.string ?? "", style)
      line.add(" " + (status["outlook"]?.string ?? ""))
    }
    let cluster = (status["cluster"]?.string ?? "").drop { $0 == "0" }
    let label = "\(cluster) \(formatTime(0))"
    if line.count + label.count + 2 <= columns {
      line.pad(to: columns - label.count)
      line.add(label, .dim)
    }
    return line
  }

  private var summary: StyledLine {
    let recent = trace.ticks.suffix(8)
    let writes = recent.map(\.writes).reduce(0, +) / Double(max(1, recent.count))
    let term = "term \(status["term"]?.unsigned ?? 0)"
    guard let leader = status["leader"]?.unsigned else {
      return StyledLine("T\(term.dropFirst()).")
    }
    let leaderAge = (status["leaderFor"]?.nanoseconds ?? 0) + now - min(now, trace.lastUpdateTime)
    var line = StyledLine("Leader: node \(leader)", .bold)
    line.add(" since \(formatTime(leaderAge)), \(term). ")
    guard writes >= 1 else {
      line.add("No recent writes.")
      return line
    }
    line.add("\(HumanFormat.count(UInt64(writes))) writes/s")
    let p99 = recent.compactMap(\.p99).max()
    line.add(p99.map { ", p99 \(HumanFormat.time($0))." } ?? ".")
    return line
  }

  private var checks: [StyledLine] {
    (status["checks"]?.elements ?? []).map { check in
      let level = ClusterVerdict.Level(rawValue: check["state"]?.string ?? "")
      var line: StyledLine
      switch level {
      case .healthy: line = StyledLine(showsUnicode ? "✓" : "ok", .green)
      case .failed: line = StyledLine(showsUnicode ? "✕" : "x", .red)
      default: line = StyledLine("!", .yellow)
      }
      line.pad(to: showsUnicode ? 2 : 3)
      line.add(check["name"]?.string ?? "")
      line.pad(to: Self.nameWidth)
      line.add(" " + (check["finding"]?.string ?? ""), .dim)
      return line
    }
  }

  private var history: [StyledLine] {
    let staleness = now - min(now, trace.lastUpdateTime)
    return (status["history"]?.elements ?? []).map { event in
      var line = StyledLine(formatTime((event["ago"]?.nanoseconds ?? 0) + staleness), .dim)
      line.add("  \(event["what"]?.string ?? "").")
      line.add(event["more"]?.string.map { " " + $0 } ?? "", .dim)
      return line
    }
  }

  // MARK: Sparklines

  /// The ticks in each sparkline column, oldest first.
  ///
  /// Buckets are aligned to fixed times so that the sparkline scrolls by whole columns.
  private var buckets: [ArraySlice<ClusterTrace.Tick>] {
    let bucketDuration = ClusterTrace.historyDuration / UInt64(sparklineWidth)
    let last = now / bucketDuration
    var remaining = trace.ticks[...]
    return (0..<UInt64(sparklineWidth)).map { index in
      let end = (last + 2 + index - UInt64(sparklineWidth)) * bucketDuration
      let start = end - bucketDuration
      remaining = remaining.drop { $0.timestamp < start }
      let bucket = remaining.prefix { $0.timestamp < end }
      remaining = remaining.dropFirst(bucket.count)
      return bucket
    }
  }

  private func bar(_ fraction: Double) -> String {
    let bars = Array(showsUnicode ? "▁▂▃▄▅▆▇█" : "_.-=#")
    let index = Int((min(max(fraction, 0), 1) * Double(bars.count - 1)).rounded())
    return String(bars[index])
  }

  /// Returns a node's write sparkline, colored by term, with dots where the node was unreachable.
  private func sparkline(of node: JSON) -> StyledLine {
    let id = node["id"]?.unsigned ?? 0
    let role = node["role"]?.string ?? ""
    var line = StyledLine("\(id) ")
    line.add(role, role == "leader" ? .bold : role == "silent" ? .red : .plain)
    line.pad(to: Self.nameWidth)
    let peak =
      trace.ticks.flatMap { $0.nodeSamples.values.filter(\.isLeader).map(\.entriesWritten) }.max()
      ?? 0
    let scale = Double(max(4, peak)) * 1.5
    for ticks in buckets {
      let samples = ticks.compactMap { $0.nodeSamples[id] }
      let averageWritten =
        Double(samples.map(\.entriesWritten).reduce(0, +)) / Double(max(1, samples.count))
      if ticks.isEmpty {
        line.add(" ")
      } else if samples.count * 2 <= ticks.count {
        line.add(showsUnicode ? "·" : " ", .red)
      } else {
        line.add(bar(averageWritten / scale), color(of: ticks.last?.term ?? 0))
      }
    }
    line.add("  ")
    let (number, caption) = labels(of: node, id)
    line.pad(to: line.count + numberWidth - number.count)
    line.add(number)
    line.add("  " + caption, .dim)
    return line
  }

  private func color(of term: UInt64) -> StyledLine.Style {
    [StyledLine.Style.blue, .magenta, .cyan, .yellow][Int(term % 4)]
  }

  /// The index of the bucket under the cursor.
  private var selectedBucket: Int? { cursorOffset.map { max(0, sparklineWidth - 1 - $0) } }

  private func labels(of node: JSON, _ id: UInt64) -> (String, String) {
    if let selectedBucket {
      let samples = buckets[selectedBucket].compactMap { $0.nodeSamples[id] }
      guard let last = samples.last else { return ("-", "down") }
      return (
        HumanFormat.count(last.lastIndex),
        "wrote \(HumanFormat.count(samples.map(\.entriesWritten).reduce(0, +)))"
      )
    }
    let last = node["last"]?.unsigned.map(HumanFormat.count) ?? "-"
    if node["role"]?.string == "silent" {
      return (
        last, node["silentFor"]?.nanoseconds.map { "down for \(HumanFormat.time($0))" } ?? ""
      )
    }
    if node["fault"] != nil { return (last, "unavailable") }
    if let lag = node["behind"]?.unsigned, lag > 9 {
      return (last, "\(HumanFormat.count(lag)) behind")
    }
    return (last, node["sync"]?.nanoseconds.map { "fsync \(HumanFormat.time($0))" } ?? "")
  }

  /// The p99 write latency sparkline, on a logarithmic scale from 0.1 ms to 1 s.
  private var latency: StyledLine {
    let latencies = buckets.map { $0.compactMap(\.p99).max() }
    let magnitudes = latencies.map { time in
      time.map { Double(String($0).count) + Self.leadingDigitLog(of: $0) }
    }
    let fractions = magnitudes.map { $0.map { ($0 - 6) / 4 } }
    let displayedValue = selectedBucket.map { latencies[$0] } ?? trace.ticks.last?.p99
    let worst = latencies.compactMap(\.self).max()
    return sparkline(
      "p99",
      fractions,
      number: displayedValue.map(HumanFormat.time) ?? "-",
      caption: worst.map { "worst \(HumanFormat.time($0))" } ?? ""
    )
  }

  /// Returns the approximate base-10 logarithm of the leading digit of `number`.
  private static func leadingDigitLog(of number: UInt64) -> Double {
    [0, 0, 0.3, 0.48, 0.6, 0.7, 0.78, 0.85, 0.9, 0.95][String(number).first?.wholeNumberValue ?? 0]
  }

  private var requests: StyledLine {
    let rates = buckets.map { ticks in
      (ticks.map { $0.reads + $0.writes }.reduce(0, +)) / Double(max(1, ticks.count))
    }
    let peak = max(10, rates.max() ?? 0)
    let displayedValue =
      selectedBucket.map { rates[$0] } ?? trace.ticks.last.map { $0.reads + $0.writes } ?? 0
    return sparkline(
      "requests",
      zip(rates, buckets).map { $1.isEmpty ? nil : $0 / peak },
      number: HumanFormat.count(UInt64(displayedValue)) + "/s",
      caption: "peak \(HumanFormat.count(UInt64(rates.max() ?? 0)))/s"
    )
  }

  private func sparkline(
    _ name: String,
    _ fractions: [Double?],
    number: String,
    caption: String
  ) -> StyledLine {
    var line = StyledLine(name)
    line.pad(to: Self.nameWidth)
    for fraction in fractions { line.add(fraction.map(bar) ?? " ") }
    line.pad(to: Self.nameWidth + sparklineWidth + 2 + numberWidth - number.count)
    line.add(number)
    line.add("  " + caption, .dim)
    return line
  }

  private var axis: StyledLine {
    var line = StyledLine()
    line.pad(to: Self.nameWidth)
    guard let selectedBucket else {
      line.add("60 s ago", .dim)
      line.pad(to: Self.nameWidth + sparklineWidth / 2 - 2)
      if sparklineWidth >= 24 { line.add("30 s", .dim) }
      line.pad(to: Self.nameWidth + sparklineWidth - 3)
      line.add("now", .dim)
      return line
    }
    let timestamp = formatTime(
      UInt64(sparklineWidth - 1 - selectedBucket) * ClusterTrace.historyDuration
        / UInt64(sparklineWidth)
    )
    if selectedBucket > timestamp.count {
      line.pad(to: Self.nameWidth + selectedBucket - timestamp.count - 1)
      line.add("\(timestamp) " + (showsUnicode ? "▲" : "^"))
    } else {
      line.pad(to: Self.nameWidth + selectedBucket)
      line.add((showsUnicode ? "▲" : "^") + " \(timestamp)")
    }
    return line
  }
}

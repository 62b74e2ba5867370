import RoostBase
import RoostReports
import RoostWire

/// A line of styled text that can be truncated to the terminal width.
struct StyledLine {
  private var parts: [(text: String, style: Style.Color)] = []
  private(set) var count = 0

  init(_ text: String = "", _ style: Style.Color = .plain) { add(text, style) }

  mutating func add(_ text: String, _ style: Style.Color = .plain) {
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

  private static let nameWidth = 14
  private static let captionWidth = 18
  private var diagnosis: Diagnosis { trace.diagnosis }
  /// The age of the diagnosis in nanoseconds.
  private var staleness: UInt64 { now - min(now, trace.lastUpdateTime) }
  private var numberWidth: Int {
    max(
      9,
      diagnosis.cluster.nodes.map { HumanFormat.count($0.lastIndex.rawValue).count }.max() ?? 0
    )
  }

  /// The number of columns in a sparkline.
  var sparklineWidth: Int {
    max(8, columns - Self.nameWidth - numberWidth - Self.captionWidth - 4)
  }

  /// Returns at most `limit` lines, dropping the least important sections first.
  func lines(atMost limit: Int) -> [StyledLine] {
    let sparklines =
      diagnosis.nodes.map(sparkline) + [
        latency, rates("requests") { $0.reads &+ $0.writes }, rates("errors", \.errors), axis,
      ]
    var lines = [headline, summary, versions]
    let problems = problems
    let history = history
    let usesSpacing = limit >= lines.count + sparklines.count + problems.count + 4
    if usesSpacing { lines.append(StyledLine()) }
    lines += sparklines
    for section in [problems, history] where !section.isEmpty && lines.count + 2 <= limit {
      if usesSpacing { lines.append(StyledLine()) }
      lines += section.prefix(limit - lines.count)
    }
    return Array(lines.prefix(limit))
  }

  // MARK: Text sections

  private var headline: StyledLine {
    var line: StyledLine
    if staleness > ClusterTrace.staleThreshold {
      line = StyledLine("No response from any node for \(HumanFormat.time(staleness)).", .red)
      line.add(" Showing stale data.")
    } else {
      line = StyledLine(diagnosis.summary, diagnosis.mainProblem.map(Self.style) ?? .green)
      line.add(" " + diagnosis.impact)
    }
    let label = [diagnosis.clusterName, formatTime(0)].compactMap(\.self).joined(separator: " ")
    if line.count + label.count + 2 <= columns {
      line.pad(to: columns - label.count)
      line.add(label, .dim)
    }
    return line
  }

  private static func style(of problem: Problem) -> Style.Color {
    problem.severity == .critical ? .red : problem.severity == .warning ? .yellow : .dim
  }

  private var summary: StyledLine {
    let rates = RequestRates(diagnosis.cluster).text
    guard let leader = diagnosis.cluster.leaderID, let witness = diagnosis.cluster.leaderWitness
    else { return StyledLine("Term \(diagnosis.term). \(rates)") }
    var line = StyledLine("Leader: node \(leader)", .bold)
    let time = formatTime(witness[.leaderNanoseconds] + staleness)
    line.add(" since \(time), term \(witness.term). \(rates)")
    return line
  }

  private var versions: StyledLine {
    let groups = Dictionary(grouping: diagnosis.cluster.nodes, by: \.version)
    let parts = groups.sorted { $0.key < $1.key }.map { version, nodes in
      let names = HumanFormat.list(nodes.map { "\($0.node)" })
      return groups.count == 1 ? version : "\(version) on \(names)"
    }
    return StyledLine("Version \(parts.joined(separator: ", ")).", .dim)
  }

  private var problems: [StyledLine] {
    diagnosis.problems.map { problem in
      let symbol = problem.severity == .critical && !showsUnicode ? "x" : problem.severity.symbol
      var line = StyledLine(symbol, Self.style(of: problem))
      line.add(" " + problem.message)
      line.add(problem.advice.map { " " + $0 } ?? "", .dim)
      return line
    }
  }

  private var history: [StyledLine] {
    diagnosis.cluster.historyEvents.prefix(12).map { event in
      var line = StyledLine(formatTime(event.ageNanoseconds + staleness), .dim)
      line.add("  \(event.title).")
      line.add(event.detail.isEmpty ? "" : " " + event.detail, .dim)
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
      let end =
        (max(last + 2 + index, UInt64(sparklineWidth)) - UInt64(sparklineWidth)) * bucketDuration
      // A column on a wide terminal is shorter than a tick.
      let start = end - min(end, max(bucketDuration, ClusterTrace.tickInterval))
      remaining = remaining.drop { $0.timestamp < start }
      return remaining.prefix { $0.timestamp < end }
    }
  }

  private func bar(_ fraction: Double) -> String {
    let bars = Array(showsUnicode ? "▁▂▃▄▅▆▇█" : "_.-=#")
    let index = Int((min(max(fraction, 0), 1) * Double(bars.count - 1)).rounded())
    return String(bars[index])
  }

  /// Returns a sparkline of the entries that a node appended, with dots where it was unreachable.
  private func sparkline(of node: NodeReport) -> StyledLine {
    var line = StyledLine("\(node.id) ")
    line.add(node.role, node.fault != nil ? .red : node.role == "leader" ? .bold : .plain)
    line.pad(to: Self.nameWidth)
    let leaderCounts = trace.ticks.flatMap { $0.nodes.values.filter(\.sample.isLeader) }
    let scale = Double(max(4, leaderCounts.map(\.entryCount).max() ?? 0)) * 1.5
    for ticks in buckets {
      let samples = ticks.compactMap { $0.nodes[node.id] }
      let average = Double(samples.map(\.entryCount).reduce(0, +)) / Double(max(1, samples.count))
      if ticks.isEmpty {
        line.add(" ")
      } else if samples.count * 2 <= ticks.count {
        line.add(showsUnicode ? "·" : " ", .red)
      } else {
        line.add(bar(average / scale), samples.last?.sample.isLeader == true ? .cyan : .blue)
      }
    }
    line.add("  ")
    let (number, caption) = labels(of: node)
    line.pad(to: line.count + numberWidth - number.count)
    line.add(number)
    line.add("  " + caption, .dim)
    return line
  }

  /// The index of the bucket under the cursor.
  private var selectedBucket: Int? { cursorOffset.map { max(0, sparklineWidth - 1 - $0) } }

  private func labels(of node: NodeReport) -> (String, String) {
    if let selectedBucket {
      let samples = buckets[selectedBucket].compactMap { $0.nodes[node.id] }
      guard let last = samples.last?.sample else { return ("-", "down") }
      let count = HumanFormat.count(samples.map(\.entryCount).reduce(0, +))
      return (HumanFormat.count(last.lastIndex.rawValue), "wrote \(count)")
    }
    if node.isLate { return ("-", "status is late") }
    guard let status = node.status else {
      return ("-", node.silence.map { "down for \(HumanFormat.time($0))" } ?? "")
    }
    let last = HumanFormat.count(status.lastIndex.rawValue)
    if node.fault != nil { return (last, "unavailable") }
    if let lag = node.lag, lag > 9 { return (last, "\(HumanFormat.count(lag)) behind") }
    return (last, node.syncLatency.map { "fsync \(HumanFormat.time($0))" } ?? "")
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

  private func rates(_ name: String, _ count: (NodeSample) -> UInt32) -> StyledLine {
    let rates = buckets.map { ticks in
      ticks.map { $0.rate(of: count) }.reduce(0, +) / Double(max(1, ticks.count))
    }
    let peak = max(10, rates.max() ?? 0)
    let displayedValue = selectedBucket.map { rates[$0] } ?? trace.ticks.last?.rate(of: count) ?? 0
    return sparkline(
      name,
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

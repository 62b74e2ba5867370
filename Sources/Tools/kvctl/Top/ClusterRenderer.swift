import RoostBase
import RoostReports

/// Text with colours, of which no more is shown than a line has room for.
struct StyledLine {
  /// Codes of the terminal (SGR).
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

  /// Goes on at a column.
  mutating func pad(to column: Int) { add(String(repeating: " ", count: max(0, column - count))) }

  func text(width: Int, hasColors: Bool) -> String {
    var left = width
    var output = ""
    for (text, style) in parts where left > 0 {
      let shown = text.prefix(left)
      left -= shown.count
      let isPlain = !hasColors || style == .plain
      output += isPlain ? String(shown) : "\u{1B}[\(style.rawValue)m\(shown)\u{1B}[0m"
    }
    return output
  }
}

/// The cluster on a terminal: a strip for each node on one time axis, as on the page.
struct ClusterRenderer {
  let trace: ClusterTrace
  /// On the clock that the trace was taken by.
  let now: UInt64
  let columns: Int
  var showsUnicode = true
  /// Tells the time of day so many nanoseconds ago.
  let clock: (UInt64) -> String
  /// How many places from the right the user looks back; nil: at the present.
  var cursorOffset: Int?

  private static let nameWidth = 12
  private static let phraseWidth = 18
  private var status: JSON { trace.status }

  /// Nodes, each with its last entry as it is shown.
  private var nodes: [JSON] { status["nodes"]?.elements ?? [] }
  private var numberWidth: Int {
    max(9, nodes.map { HumanFormat.count($0["last"]?.unsigned ?? 0).count }.max() ?? 0)
  }

  /// How many places a strip has.
  var stripWidth: Int {
    max(8, columns - Self.nameWidth - numberWidth - Self.phraseWidth - 4)
  }

  /// The lines of the picture, at most so many: what matters least is left out first.
  func lines(atMost limit: Int) -> [StyledLine] {
    let strips = nodes.map(strip) + [latency, requests, axis]
    var lines = [verdict, summary]
    let checks = checks
    let history = history
    let isRoomy = limit >= lines.count + strips.count + checks.count + 4
    if isRoomy { lines.append(StyledLine()) }
    lines += strips
    for part in [checks, history] where !part.isEmpty && lines.count + 2 <= limit {
      if isRoomy { lines.append(StyledLine()) }
      lines += part.prefix(limit - lines.count)
    }
    return Array(lines.prefix(limit))
  }

  // MARK: Words

  private var verdict: StyledLine {
    var line: StyledLine
    let silence = now - min(now, trace.lastUpdateTime)
    if silence > ClusterTrace.staleThreshold {
      line = StyledLine("No node answers for \(HumanFormat.time(silence)).", .red)
      line.add(" What you see is old.")
    } else {
      let level = ClusterVerdict.Level(rawValue: status["state"]?.string ?? "")
      let style: StyledLine.Style = level == .fine ? .green : level == .failed ? .red : .yellow
      line = StyledLine(status["finding"]?.string ?? "", style)
      line.add(" " + (status["outlook"]?.string ?? ""))
    }
    let cluster = (status["cluster"]?.string ?? "").drop { $0 == "0" }
    let place = "\(cluster) \(clock(0))"
    if line.count + place.count + 2 <= columns {
      line.pad(to: columns - place.count)
      line.add(place, .dim)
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
    let since = (status["leaderFor"]?.nanoseconds ?? 0) + now - min(now, trace.lastUpdateTime)
    var line = StyledLine("Node \(leader) leads", .bold)
    line.add(" since \(clock(since)), \(term). ")
    guard writes >= 1 else {
      line.add("Nobody writes at the moment.")
      return line
    }
    line.add("\(HumanFormat.count(UInt64(writes))) writes/s")
    let slowest = recent.compactMap(\.p99).max()
    line.add(slowest.map { ", 99 of 100 within \(HumanFormat.time($0))." } ?? ".")
    return line
  }

  private var checks: [StyledLine] {
    (status["checks"]?.elements ?? []).map { check in
      let level = ClusterVerdict.Level(rawValue: check["state"]?.string ?? "")
      var line: StyledLine
      switch level {
      case .fine: line = StyledLine(showsUnicode ? "✓" : "ok", .green)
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
    let since = now - min(now, trace.lastUpdateTime)
    return (status["history"]?.elements ?? []).map { event in
      var line = StyledLine(clock((event["ago"]?.nanoseconds ?? 0) + since), .dim)
      line.add("  \(event["what"]?.string ?? "").")
      line.add(event["more"]?.string.map { " " + $0 } ?? "", .dim)
      return line
    }
  }

  // MARK: Strips

  /// The ticks of each place of a strip, the oldest first.
  ///
  /// Places begin at fixed moments, so that a strip moves by whole places.
  private var buckets: [ArraySlice<ClusterTrace.Tick>] {
    let length = ClusterTrace.span / UInt64(stripWidth)
    let last = now / length
    var rest = trace.ticks[...]
    return (0..<UInt64(stripWidth)).map { place in
      let end = (last + 2 + place - UInt64(stripWidth)) * length
      let first = end - length
      rest = rest.drop { $0.at < first }
      let part = rest.prefix { $0.at < end }
      rest = rest.dropFirst(part.count)
      return part
    }
  }

  private func bar(_ share: Double) -> String {
    let bars = Array(showsUnicode ? "▁▂▃▄▅▆▇█" : "_.-=#")
    let place = Int((min(max(share, 0), 1) * Double(bars.count - 1)).rounded())
    return String(bars[place])
  }

  /// What a node wrote, coloured by term; a point where it was silent.
  private func strip(of node: JSON) -> StyledLine {
    let id = node["id"]?.unsigned ?? 0
    let role = node["role"]?.string ?? ""
    var line = StyledLine("\(id) ")
    line.add(role, role == "leader" ? .bold : role == "silent" ? .red : .plain)
    line.pad(to: Self.nameWidth)
    let most = trace.ticks.flatMap { $0.marks.values.filter(\.isLeader).map(\.wrote) }.max() ?? 0
    let top = Double(max(4, most)) * 1.5
    for ticks in buckets {
      let marks = ticks.compactMap { $0.marks[id] }
      let wrote = Double(marks.map(\.wrote).reduce(0, +)) / Double(max(1, marks.count))
      if ticks.isEmpty {
        line.add(" ")
      } else if marks.count * 2 <= ticks.count {
        line.add(showsUnicode ? "·" : " ", .red)
      } else {
        line.add(bar(wrote / top), color(of: ticks.last?.term ?? 0))
      }
    }
    line.add("  ")
    let (number, phrase) = numbers(of: node, id)
    line.pad(to: line.count + numberWidth - number.count)
    line.add(number)
    line.add("  " + phrase, .dim)
    return line
  }

  private func color(of term: UInt64) -> StyledLine.Style {
    [StyledLine.Style.blue, .magenta, .cyan, .yellow][Int(term % 4)]
  }

  /// The place that the user looks at.
  private var marked: Int? { cursorOffset.map { max(0, stripWidth - 1 - $0) } }

  private func numbers(of node: JSON, _ id: UInt64) -> (String, String) {
    if let marked {
      let marks = buckets[marked].compactMap { $0.marks[id] }
      guard let last = marks.last else { return ("-", "silent") }
      return (
        HumanFormat.count(last.last), "wrote \(HumanFormat.count(marks.map(\.wrote).reduce(0, +)))"
      )
    }
    let last = node["last"]?.unsigned.map(HumanFormat.count) ?? "-"
    if node["role"]?.string == "silent" {
      return (
        last, node["silentFor"]?.nanoseconds.map { "silent for \(HumanFormat.time($0))" } ?? ""
      )
    }
    if node["fault"] != nil { return (last, "unavailable") }
    if let behind = node["behind"]?.unsigned, behind > 9 {
      return (last, "\(HumanFormat.count(behind)) behind")
    }
    return (last, node["sync"]?.nanoseconds.map { "synced in \(HumanFormat.time($0))" } ?? "")
  }

  /// The time that 99 of 100 writes kept, from 0.1 ms to 1 s on a scale of powers of ten.
  private var latency: StyledLine {
    let times = buckets.map { $0.compactMap(\.p99).max() }
    let steps = times.map { time in time.map { Double(String($0).count) + Self.lead(of: $0) } }
    let shares = steps.map { $0.map { ($0 - 6) / 4 } }
    let shown = marked.map { times[$0] } ?? trace.ticks.last?.p99
    let worst = times.compactMap(\.self).max()
    return strip(
      "p99",
      shares,
      number: shown.map(HumanFormat.time) ?? "-",
      phrase: worst.map { "worst \(HumanFormat.time($0))" } ?? ""
    )
  }

  /// The first digit as a part of a power of ten.
  private static func lead(of number: UInt64) -> Double {
    [0, 0, 0.3, 0.48, 0.6, 0.7, 0.78, 0.85, 0.9, 0.95][String(number).first?.wholeNumberValue ?? 0]
  }

  private var requests: StyledLine {
    let rates = buckets.map { ticks in
      (ticks.map { $0.reads + $0.writes }.reduce(0, +)) / Double(max(1, ticks.count))
    }
    let most = max(10, rates.max() ?? 0)
    let shown = marked.map { rates[$0] } ?? trace.ticks.last.map { $0.reads + $0.writes } ?? 0
    return strip(
      "requests",
      zip(rates, buckets).map { $1.isEmpty ? nil : $0 / most },
      number: HumanFormat.count(UInt64(shown)) + "/s",
      phrase: "most \(HumanFormat.count(UInt64(rates.max() ?? 0)))/s"
    )
  }

  private func strip(
    _ name: String,
    _ shares: [Double?],
    number: String,
    phrase: String
  ) -> StyledLine {
    var line = StyledLine(name)
    line.pad(to: Self.nameWidth)
    for share in shares { line.add(share.map(bar) ?? " ") }
    line.pad(to: Self.nameWidth + stripWidth + 2 + numberWidth - number.count)
    line.add(number)
    line.add("  " + phrase, .dim)
    return line
  }

  private var axis: StyledLine {
    var line = StyledLine()
    line.pad(to: Self.nameWidth)
    guard let marked else {
      line.add("60 s ago", .dim)
      line.pad(to: Self.nameWidth + stripWidth / 2 - 2)
      if stripWidth >= 24 { line.add("30 s", .dim) }
      line.pad(to: Self.nameWidth + stripWidth - 3)
      line.add("now", .dim)
      return line
    }
    let moment = clock(UInt64(stripWidth - 1 - marked) * ClusterTrace.span / UInt64(stripWidth))
    if marked > moment.count {
      line.pad(to: Self.nameWidth + marked - moment.count - 1)
      line.add("\(moment) " + (showsUnicode ? "▲" : "^"))
    } else {
      line.pad(to: Self.nameWidth + marked)
      line.add((showsUnicode ? "▲" : "^") + " \(moment)")
    }
    return line
  }
}

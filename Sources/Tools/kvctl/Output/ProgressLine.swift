import RoostPlatform
import RoostReports

/// A status line that is updated in place, shown only if standard error is a terminal.
struct ProgressLine {
  let isVisible = Process.errorIsTerminal

  /// Replaces the line with `text`, truncated to the terminal width.
  func show(_ text: String) {
    guard isVisible else { return }
    Process.showStatusLine(String(text.prefix(Process.terminalWidth - 1)))
  }

  func clear() { Process.clearStatusLine() }
}

/// A progress display with percentage, count, rate, and remaining time, updated once per second.
///
/// Without a terminal, it prints a line every ten seconds.
struct ProgressMeter {
  private let line = ProgressLine()
  private let start = ContinuousClock.now
  private let unit: String
  private let total: Int?
  /// The time of the next update, initially delayed so that fast operations show no progress.
  private var nextUpdate = ContinuousClock.now + .milliseconds(500)
  private(set) var count = 0
  private(set) var byteCount = 0

  init(_ unit: String, of total: Int?) {
    self.unit = unit
    self.total = total
    if !line.isVisible { nextUpdate = start + .seconds(10) }
  }

  var elapsed: Duration { ContinuousClock.now - start }

  mutating func add(_ count: Int, bytes: Int = 0) {
    self.count += count
    byteCount += bytes
    let now = ContinuousClock.now
    guard now >= nextUpdate else { return }
    nextUpdate = now + .seconds(line.isVisible ? 1 : 10)
    let text = text(after: now - start)
    if line.isVisible { line.show(text) } else { Process.printError(text) }
  }

  private func text(after elapsed: Duration) -> String {
    let rate = Double(count) / max(0.001, elapsed / .seconds(1))
    let completed = HumanFormat.count(UInt64(count))
    let speed = "\(HumanFormat.count(UInt64(rate)))/s"
    guard let total, total > 0 else {
      return "\(completed) \(unit)  \(HumanFormat.bytes(UInt64(byteCount)))  \(speed)"
    }
    let fraction = min(1, Double(count) / Double(total))
    let remainingSeconds = rate > 0 ? Double(max(0, total - count)) / rate : 0
    return """
      \(Self.bar(fraction, width: 20))  \(Int(fraction * 100)) %  \
      \(completed) of \(HumanFormat.count(UInt64(total))) \(unit)  \(speed)  \
      \(HumanFormat.time(UInt64(remainingSeconds * 1e9))) left
      """
  }

  /// Returns a progress bar that is `width` columns wide and filled to `fraction`.
  static func bar(_ fraction: Double, width: Int) -> String {
    let filled = Int((fraction * Double(width)).rounded())
    let (full, empty) = Process.supportsUTF8 ? ("━", "─") : ("=", "-")
    return String(repeating: full, count: filled) + String(repeating: empty, count: width - filled)
  }

  func clear() { line.clear() }
}

import RoostBase
import RoostPlatform
import RoostReports

/// A status line that is updated in place, shown only with text output on a terminal.
struct ProgressLine {
  let isVisible = Process.errorIsTerminal && !Output.format.isJSON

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
  /// The name of an activity that is measured in bytes, or `nil` if the meter counts keys.
  private let activity: String?
  private var total: Int?
  /// The time of the next update, initially delayed so that fast operations show no progress.
  private var nextUpdate: ContinuousClock.Instant
  private(set) var count = 0

  init(keyCount total: Int? = nil, activity: String? = nil) {
    self.total = total
    self.activity = activity
    nextUpdate = start + (line.isVisible ? .milliseconds(500) : .seconds(10))
  }

  var elapsed: Duration { ContinuousClock.now - start }

  mutating func add(_ count: Int) { show(self.count + count, of: total) }

  mutating func show(_ count: Int, of total: Int?) {
    self.count = count
    self.total = total
    let now = ContinuousClock.now
    guard now >= nextUpdate else { return }
    nextUpdate = now + .seconds(line.isVisible ? 1 : 10)
    if line.isVisible { line.show(text) } else { Output.note(text) }
  }

  func clear() { line.clear() }

  private var text: String {
    func amount(_ number: Int) -> String {
      activity == nil ? HumanFormat.count(UInt64(number)) : HumanFormat.bytes(UInt64(number))
    }
    let rate = Double(count) / max(0.001, elapsed / .seconds(1))
    let unitAndRate = "\(activity == nil ? " keys" : "")  \(amount(Int(rate)))/s"
    guard let total, total > 0 else { return amount(count) + unitAndRate }
    let fraction = min(1, Double(count) / Double(total))
    let remainingSeconds = rate > 0 ? Double(max(0, total - count)) / rate : 0
    let width = activity == nil ? 20 : 12
    let filled = Int((fraction * Double(width)).rounded())
    let (full, empty) = Process.supportsUTF8 ? ("━", "─") : ("=", "-")
    let bar =
      String(repeating: full, count: filled) + String(repeating: empty, count: width - filled)
    return """
      \(activity.map { $0 + " " } ?? "")\(bar)  \(Int(fraction * 100)) %  \
      \(amount(count)) of \(amount(total))\(unitAndRate)  \
      \(HumanFormat.time(UInt64(remainingSeconds * 1e9))) left
      """
  }
}

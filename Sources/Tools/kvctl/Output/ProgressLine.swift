import RoostPlatform
import RoostReports

/// One line on standard error that is written anew as things go on; only where a person reads it.
struct ProgressLine {
  let isVisible = Process.errorIsTerminal

  /// Replaces the line.
  func show(_ text: String) {
    guard isVisible else { return }
    Process.showLine(String(text.prefix(Process.terminalWidth - 1)))
  }

  /// Takes the line away.
  func clear() { Process.clearLine() }
}

/// How far something long has come: share, amount, rate and time left, once a second.
struct ProgressMeter {
  private let line = ProgressLine()
  private let start = ContinuousClock.now
  private let unit: String
  private let total: Int?
  /// What is done within half a second needs no line.
  private var nextAt = ContinuousClock.now + .milliseconds(500)
  private(set) var count = 0
  private(set) var byteCount = 0

  init(_ unit: String, of total: Int?) {
    self.unit = unit
    self.total = total
  }

  var elapsed: Duration { ContinuousClock.now - start }

  mutating func add(_ count: Int, bytes: Int = 0) {
    self.count += count
    byteCount += bytes
    let now = ContinuousClock.now
    guard now >= nextAt else { return }
    nextAt = now + .seconds(1)
    line.show(text(after: now - start))
  }

  private func text(after elapsed: Duration) -> String {
    let rate = Double(count) / max(0.001, elapsed / .seconds(1))
    let done = HumanFormat.count(UInt64(count))
    let speed = "\(HumanFormat.count(UInt64(rate)))/s"
    guard let total, total > 0 else {
      return "\(done) \(unit)  \(HumanFormat.bytes(UInt64(byteCount)))  \(speed)"
    }
    let share = min(1, Double(count) / Double(total))
    let left = rate > 0 ? Double(max(0, total - count)) / rate : 0
    return """
      \(Self.bar(share, width: 20))  \(Int(share * 100)) %  \
      \(done) of \(HumanFormat.count(UInt64(total))) \(unit)  \(speed)  \
      \(HumanFormat.time(UInt64(left * 1e9))) left
      """
  }

  /// A bar of `width` columns, filled to a share.
  static func bar(_ share: Double, width: Int) -> String {
    let filled = Int((share * Double(width)).rounded())
    let (full, empty) = Process.supportsUTF8 ? ("━", "─") : ("=", "-")
    return String(repeating: full, count: filled) + String(repeating: empty, count: width - filled)
  }

  func clear() { line.clear() }
}

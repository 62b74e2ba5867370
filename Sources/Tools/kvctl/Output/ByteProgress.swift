import RoostPlatform
import RoostReports

/// A progress bar for a byte count, which prints a line every few seconds if there is no terminal.
struct ByteProgress {
  private let activity: String
  private let line = ProgressLine()
  private let start = ContinuousClock.now
  private var nextUpdate = ContinuousClock.now + .milliseconds(500)

  init(_ activity: String) {
    self.activity = activity
    if !line.isVisible { nextUpdate = start + .seconds(5) }
  }

  mutating func show(_ completed: Int, of total: Int) {
    let now = ContinuousClock.now
    guard now >= nextUpdate, total > 0 else { return }
    nextUpdate = now + .seconds(line.isVisible ? 1 : 5)
    let fraction = Double(completed) / Double(total)
    guard line.isVisible else {
      let size = HumanFormat.bytes(UInt64(total))
      return Process.printError("\(activity): \(Int(fraction * 100))% of \(size)")
    }
    let rate = Double(completed) / max((now - start) / .seconds(1), 0.001)
    let remainingSeconds = rate > 0 ? Double(total - completed) / rate : 0
    line.show(
      """
      \(activity) \(ProgressMeter.bar(fraction, width: 12))  \(Int(fraction * 100)) %  \
      \(HumanFormat.bytes(UInt64(completed))) of \(HumanFormat.bytes(UInt64(total)))  \
      \(HumanFormat.bytes(UInt64(rate)))/s  \(HumanFormat.time(UInt64(remainingSeconds * 1e9))) \
      left
      """
    )
  }

  func clear() { line.clear() }
}

import RoostPlatform
import Glibc

/// Prints progress to standard error and polls for termination signals.
struct LoadProgress {
  private let isQuiet: Bool
  private let label: String
  private let start: UInt64
  private var lastReport: (time: UInt64, done: UInt64)
  private var nextUpdateTime: UInt64

  init(_ label: String, isQuiet: Bool, now: UInt64) {
    self.label = label
    self.isQuiet = isQuiet
    start = now
    lastReport = (now, 0)
    nextUpdateTime = now + 100_000_000
  }

  /// Blocks `SIGINT` and `SIGTERM` so that they don't kill the process immediately.
  ///
  /// ``update(_:now:)`` detects the pending signal and throws, which lets the benchmark shut down
  /// its local servers before exiting.
  static func blockSignals() {
    var set = sigset_t()
    // SAFETY: `set` is a local variable that outlives the calls.
    unsafe sigemptyset(&set)
    unsafe sigaddset(&set, SIGTERM)
    unsafe sigaddset(&set, SIGINT)
    unsafe sigprocmask(SIG_BLOCK, &set, nil)
    _ = signal(SIGPIPE, SIG_IGN)
  }

  private static func isInterrupted() -> Bool {
    var set = sigset_t()
    // SAFETY: `set` is a local variable that outlives the calls.
    unsafe sigpending(&set)
    return unsafe sigismember(&set, SIGTERM) == 1 || sigismember(&set, SIGINT) == 1
  }

  /// Prints progress once per second and throws if the run was interrupted.
  mutating func update(_ statistics: LoadStatistics, now: UInt64) throws(LoadError) {
    guard tick(statistics, now: now) else { throw LoadError("interrupted") }
  }

  /// Prints progress once per second and returns `false` if the run was interrupted.
  mutating func tick(_ statistics: LoadStatistics, now: UInt64) -> Bool {
    guard now >= nextUpdateTime else { return true }
    nextUpdateTime = now + 100_000_000
    if Self.isInterrupted() { return false }
    guard !isQuiet, now - lastReport.time >= 1_000_000_000 else { return true }
    let rate =
      Double(statistics.successCount - min(lastReport.done, statistics.successCount)) * 1e9
      / Double(now - lastReport.time)
    let seconds = (Double(now - start) / 1e9).digits(0)
    let errors = statistics.errors > 0 ? ", \(statistics.errors) errors" : ""
    let line =
      "\(label): \(seconds) s, \(statistics.successCount) done, \(rate.digits(0)) ops/s\(errors)"
    if Process.errorIsTerminal { Process.showStatusLine(line) } else { Process.printError(line) }
    lastReport = (now, statistics.successCount)
    return true
  }

  /// Clears the progress line on a terminal.
  func end() { Process.clearStatusLine() }
}

import RoostBase
import RoostPlatform
import RoostRestore
import RoostStorage
import RoostStore

/// Formats the progress of a restore or quorum recovery as lines of text.
///
/// It reports the start of each step, and then its progress every few seconds.
final class RestoreReporter {
  private static let interval: UInt64 = 2_000_000_000

  private let emit: (String) -> Void
  private var activity = ""
  private var nextReportAt: UInt64 = 0

  init(emit: @escaping (String) -> Void) { self.emit = emit }

  func update(_ progress: RestoreProgress) {
    let now = SystemClock.monotonicNanoseconds()
    let isNewStep = progress.activity != activity
    guard isNewStep || now >= nextReportAt && progress.totalBytes > 0 else { return }
    activity = progress.activity
    nextReportAt = now + Self.interval
    guard !isNewStep else { return emit(activity) }
    let completed = progress.completedBytes
    let total = progress.totalBytes
    emit("\(activity): \(completed >> 20) of \(total >> 20) MiB (\(100 * completed / total)%)")
  }
}

extension RestoreSummary {
  /// Operator-facing descriptions of the keys that were dropped.
  var droppedKeyDescriptions: [String] {
    [
      (sessionKeyCount, "belonged to sessions, which have ended"),
      (expiredKeyCount, "had already expired"),
    ].filter { $0.0 > 0 }.map { "dropping \($0.0) \($0.0 == 1 ? "key" : "keys") that \($0.1)" }
  }

  /// Operator-facing warnings about revisions or fencing tokens that may repeat.
  var warnings: [String] { [bumpWarning, clockWarning].compactMap { $0 } }

  private var bumpWarning: String? {
    guard revisionBump > 0 else { return nil }
    return """
      the revision rises by a bump of \(revisionBump) instead of following the clock. Clients can \
      miss changes unless the result exceeds every revision that they have seen, including those \
      after any other restore or recovery
      """
  }

  private var clockWarning: String? {
    unusableClock.map {
      """
      the wall clock (\(CalendarTime(second: $0 / 1_000_000))) is implausible or behind the \
      data, so revisions or fencing tokens rise by \(ReplicatedState.counterJump) instead of \
      following it. They may repeat those of another restore or recovery since this data was \
      saved; to rule that out, correct the clock and start over before any client connects
      """
    }
  }
}

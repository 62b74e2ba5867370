import RoostBase
import RoostStore
import RoostWire

/// Limits the number of audit lines that rejected requests can produce.
///
/// The first occurrence of a rejection is recorded immediately. Repeats are summarized in one line
/// with a count at the end of the ``interval``, so the counts always add up to the total.
struct RejectionThrottle: Sendable {
  struct Rejection: Equatable, Sendable {
    var address: String?
    let code: ErrorCode
    var reason: String?
    var actor: AuditRecord.Actor
    var action: String
  }

  static let interval = Duration.milliseconds(500)
  /// The number of distinct rejections per interval that are recorded immediately.
  ///
  /// As many again are counted without their address, and the rest only by error code.
  static let maxDistinctRejections = 16

  private var recent: [(rejection: Rejection, suppressedCount: Int)] = []
  private var summariesDueAt = Instant.distantFuture

  /// Returns the line to record now, or `nil` if the rejection will be included in a summary.
  mutating func line(for rejection: Rejection, now: Instant) -> AuditLine? {
    if recent.isEmpty { summariesDueAt = now.advanced(by: Self.interval) }
    if countRepeat(of: rejection) { return nil }
    guard recent.count >= Self.maxDistinctRejections else {
      recent.append((rejection, 0))
      return Self.line(for: rejection, count: nil)
    }
    var group = rejection
    group.address = nil
    if countRepeat(of: group) { return nil }
    if recent.count >= 2 * Self.maxDistinctRejections {
      group.action = "other"
      group.actor = .nobody
      group.reason = nil
      if countRepeat(of: group) { return nil }
    }
    recent.append((group, 1))
    return nil
  }

  /// Ends the current interval if it has elapsed, and returns its summaries.
  mutating func takeSummaries(now: Instant) -> [AuditLine] {
    guard !recent.isEmpty, now >= summariesDueAt else { return [] }
    defer { recent.removeAll(keepingCapacity: true) }
    return recent.filter { $0.suppressedCount > 0 }
      .map { Self.line(for: $0.rejection, count: $0.suppressedCount) }
  }

  private mutating func countRepeat(of rejection: Rejection) -> Bool {
    guard let index = recent.firstIndex(where: { $0.rejection == rejection }) else { return false }
    recent[index].suppressedCount += 1
    return true
  }

  private static func line(for rejection: Rejection, count: Int?) -> AuditLine {
    let subjects = rejection.reason.map { [Array($0.utf8.prefix(256))] } ?? []
    var record = AuditRecord(by: rejection.actor, rejection.action, subjects)
    record.count = count
    record.outcome = rejection.code.name
    return AuditLine(record: record, isRejection: true, address: rejection.address)
  }
}

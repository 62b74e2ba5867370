import RoostBase
import RoostRaft

/// The progress of a journal's background checks, and the damage that they have found.
struct Scrubber {
  /// The interval between checks for removed, truncated, and replaced files.
  static let statInterval = Duration.seconds(1)

  /// The incarnation that the identity file must contain.
  var incarnation = Incarnation.zero
  /// The last durable group of each live segment that has one.
  var lastGroups: [UInt64: UInt64] = [:]

  var nextStatTime = Instant(nanoseconds: 0)
  /// The files that the in-flight ``StatFilesJob`` may report on, or `nil` if none is running.
  var filesBeingStatted: Set<JournalFile>?
  /// The size and identity that each file had when it was first checked.
  var knownStatuses: [JournalFile: FileStatus] = [:]

  var nextPassTime = Instant(nanoseconds: 0)
  /// The remaining jobs of the current pass, with urgent jobs first.
  var queue: [VerifyFileJob] = []
  /// The file of the in-flight ``VerifyFileJob``, and whether the journal has since rewritten it.
  var verification: (file: JournalFile, isStale: Bool)?
  /// The number of bytes that the rate limit allows to be read now, which is negative after a read
  /// that exceeded it.
  private var credit = 0.0
  private var creditTime: Instant?
  private(set) var byteCount: UInt64 = 0

  /// The files that are waiting for repair, in the order in which they were found.
  private(set) var damagedFiles: [JournalFile] = []
  /// The lowest index at which a new snapshot would repair a damaged file.
  var repairIndex: LogIndex?
  /// The segment that must stop being the active one as soon as a spare is ready.
  var segmentToAbandon: UInt64?
  /// The damage and repairs that the journal hasn't reported yet.
  private(set) var findings: [JournalEvent] = []

  mutating func addCredit(rate: Int, now: Instant) {
    let seconds = Double(now.nanoseconds(since: creditTime ?? now)) / 1e9
    creditTime = now
    credit = min(credit + seconds * Double(rate), Double(rate) / 4)
  }

  /// Returns the number of bytes that may be read now, or `nil` if it is too small for a job.
  func availableByteCount(rate: Int) -> Int? {
    rate > 0 && credit >= Double(rate) / 8 ? Int(credit) : nil
  }

  mutating func didRead(_ count: Int) {
    credit -= Double(count)
    byteCount += UInt64(count)
  }

  /// Queues a job behind the urgent jobs and ahead of all others.
  mutating func prioritize(_ job: VerifyFileJob) {
    queue.insert(job, at: queue.prefix { $0.isUrgent }.count)
  }

  /// Discards everything known about the contents of a file that the journal may have replaced.
  mutating func invalidate(_ file: JournalFile) {
    knownStatuses[file] = nil
    filesBeingStatted?.remove(file)
    queue.removeAll { $0.file == file }
    if verification?.file == file { verification?.isStale = true }
  }

  func isDamaged(_ file: JournalFile) -> Bool { damagedFiles.contains(file) }

  mutating func markDamaged(_ file: JournalFile, _ corruption: Corruption) {
    guard !isDamaged(file) else { return }
    damagedFiles.append(file)
    findings.append(.damaged(corruption))
  }

  /// Records that a file was rewritten or is no longer needed, if it was damaged.
  mutating func markRepaired(_ file: JournalFile) {
    guard let index = damagedFiles.firstIndex(of: file) else { return }
    damagedFiles.remove(at: index)
    findings.append(.repaired(file: file.name))
    invalidate(file)
  }

  /// Removes and returns the findings since the last call.
  mutating func takeFindings() -> [JournalEvent] {
    defer { findings = [] }
    return findings
  }
}

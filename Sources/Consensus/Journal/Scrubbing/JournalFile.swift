import RoostBase
import RoostRaft

/// A file in the data directory that the scrubber checks.
enum JournalFile: Hashable, Sendable {
  case identity
  case marker(UInt64)
  /// A live log segment.
  case segment(UInt64)
  /// A segment file that holds no live data and is waiting to be used.
  case spare(UInt64)
  case snapshot(LogIndex)

  var name: String {
    switch self {
    case .identity: FileName.identity
    case .marker(let number): FileName.marker(number)
    case .segment(let number), .spare(let number): FileName.segment(number)
    case .snapshot(let index): FileName.snapshot(index)
    }
  }
}

extension Journal {
  /// The files that the journal needs and isn't currently rewriting.
  var checkableFiles: [JournalFile] {
    var files = [JournalFile.identity] + markers.suffix(1).map { .marker($0) }
    files += segments.map { .segment($0.number) }
    if let newest = snapshots.newest { files.append(.snapshot(newest.header.index)) }
    files += recycledSegments.map { .spare($0.number) }
    if case .ready(let next) = spare { files.append(.spare(next.number)) }
    return files.filter(isCheckable)
  }

  /// Returns whether a failed check of `file` would indicate damage, rather than a race with the
  /// journal's own jobs.
  func isCheckable(_ file: JournalFile) -> Bool {
    isNeeded(file) && !backgroundJobs.purposes.values.contains { rewrites($0).contains(file) }
  }

  /// Returns whether the running journal or the next start depends on `file`.
  func isNeeded(_ file: JournalFile) -> Bool {
    switch file {
    case .identity: return true
    case .marker(let number): return number == markers.last
    case .segment(let number):
      // While the log is incomplete, its damage is already known and only the leader can repair it.
      guard !isRepairing, number <= durableSegment else { return false }
      return number == repackingSegment
        || segments.contains { $0.number == number && $0.previousIndex < LogIndex(.max) }
    case .spare(let number):
      if case .ready(let next) = spare, next.number == number { return true }
      return recycledSegments.contains { $0.number == number }
    case .snapshot(let index): return index == snapshots.newest?.header.index
    }
  }

  /// Returns the files that a background job may replace.
  func rewrites(_ purpose: BackgroundJobs.Purpose) -> [JournalFile] {
    switch purpose {
    case .identity: return [.identity]
    case .marker: return markers.map { .marker($0) }
    // The scrubber may still have the status that this file had as a spare, before it became a
    // segment. Once retired, the file is a spare again, and that status would make the repacked
    // file look as if it had been replaced.
    case .repack(let number): return [.segment(number), .spare(number)]
    case .install(let snapshot): return [.snapshot(snapshot.header.index)]
    case .save(let index): return [.snapshot(index)]
    default: return []
    }
  }

  /// Returns the size that a file must have, or `nil` if the journal doesn't track it.
  func expectedByteCount(of file: JournalFile) -> Int? {
    switch file {
    case .segment(active.number): return active.byteCount
    case .snapshot: return snapshots.newest?.byteCount
    default: return nil
    }
  }
}

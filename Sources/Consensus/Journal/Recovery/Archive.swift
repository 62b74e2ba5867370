package import RoostBase
import RoostRaft

/// The subdirectory that retains old segments and snapshots for point-in-time recovery.
///
/// The journal moves files here instead of deleting them. The node also keeps copies of the files
/// that are still in use, so that the archive of a quiet cluster is current. Files are never
/// modified in place, so external tools can copy them safely. The `clock` file maps wall-clock time
/// to cluster time.
package enum Archive {
  package static let directoryName = "archive"
  /// The name of the file that stores ``ClockSamples``.
  package static let clockFileName = "clock"
  /// The name of the file that holds only the most recent sample and is overwritten in place.
  package static let latestSampleFileName = "clock-latest"

  /// The prefix of the copies of segments and snapshots that haven't been moved here yet.
  package static let copyPrefix = "recent-"

  /// The end of the log in its newest segment.
  package struct LogEnd: Sendable {
    let segment: UInt64
    /// The number of bytes at the start of the segment that no longer change.
    package let byteCount: Int

    package var fileName: String { FileName.segment(segment) }
  }

  /// Returns a data directory's snapshots and its segments through `end`, each in ascending order.
  package static func filesInUse(
    among names: [String],
    through end: LogEnd
  ) -> (snapshots: [String], segments: [String]) {
    let names = names.sorted()
    return (
      names.filter { FileName.snapshotIndex($0) != nil },
      names.filter { FileName.segmentNumber($0).map { $0 <= end.segment } ?? false }
    )
  }

  /// Returns the cluster times from which the log can be replayed, in ascending order.
  package static func startTimes(on disk: any Disk) throws(DiskError) -> [ClusterTime] {
    try disk.list().compactMap { name -> ClusterTime? in
      if FileName.snapshotIndex(name) != nil {
        return (try? SnapshotReader(name, in: disk, of: nil))?.header.metadata.time
      }
      guard FileName.segmentNumber(name) != nil else { return nil }
      return header(of: name, in: disk)?.summary.last.index == .zero ? ClusterTime.zero : nil
    }.sorted()
  }

  /// Returns the files that aren't needed to restore to any cluster time from `start` on.
  ///
  /// The archive must keep the newest snapshot before that time and everything after it.
  ///
  /// - Parameters:
  ///   - names: The names of all files in the archive.
  ///   - files: The directory that contains them.
  ///   - start: The beginning of the retention period.
  /// - Returns: The file names, in a safe order for removal.
  package static func expiredFiles(
    among names: [String],
    in files: any ReadableFiles,
    before start: ClusterTime
  ) -> [String] {
    let snapshots = names.compactMap { name in FileName.snapshotIndex(name).map { ($0, name) } }
    var firstNeededIndex = LogIndex.zero
    for (index, name) in snapshots.sorted(by: { $0.0 < $1.0 }) {
      // A snapshot whose header is unreadable can't be the starting point of a restore.
      guard let header = try? SnapshotReader(name, in: files, of: nil).header else { continue }
      guard header.metadata.time < start else { break }
      firstNeededIndex = index
    }
    guard firstNeededIndex > .zero else { return [] }
    let segments = names.filter { FileName.segmentNumber($0) != nil }.sorted()
    var expiredNames = snapshots.filter { $0.0 < firstNeededIndex }.map(\.1)
    for (name, next) in zip(segments, segments.dropFirst()) {
      guard let header = header(of: next, in: files), header.summary.last.index <= firstNeededIndex
      else {
        break
      }
      expiredNames.append(name)
    }
    return expiredNames
  }

  /// Sorts files by the index at which they start, with the copies of files in use last.
  package static func oldestFirst(_ names: [String], in files: any ReadableFiles) -> [String] {
    let indexes = names.map { name -> LogIndex in
      guard !name.hasPrefix(copyPrefix) else { return LogIndex(.max) }
      return FileName.snapshotIndex(name) ?? header(of: name, in: files)?.summary.last.index
        ?? .zero
    }
    return zip(indexes, names).sorted { $0 < $1 }.map(\.1)
  }

  static func header(of segment: String, in files: any ReadableFiles) -> SegmentHeader? {
    guard
      let bytes = try? files.read(segment, at: 0, byteCount: SegmentHeader.areaByteCount)
    else { return nil }
    return [0, SegmentHeader.secondCopyOffset].lazy.compactMap { offset in
      guard bytes.count >= offset + SegmentHeader.byteCount else { return nil }
      let copy = bytes.span.extracting(offset..<offset + SegmentHeader.byteCount)
      return try? SegmentHeader(decoding: copy)
    }.first
  }
}

extension Journal {
  /// The end of the log, or `nil` while writes are in flight or the log is waiting for repair.
  package var stableLogEnd: Archive.LogEnd? {
    guard isIdle, !isRepairing, failure == nil else { return nil }
    return Archive.LogEnd(segment: active.number, byteCount: active.offset)
  }
}

/// A mapping from wall-clock time to cluster time, sampled about once per minute.
///
/// Each line of the file contains decimal numbers: Unix time in milliseconds, cluster time in
/// nanoseconds, and the member's applied index if it was up to date. The last line may be cut off.
package struct ClockSamples: Equatable, Sendable {
  /// The place in the log that corresponds to a wall-clock time.
  ///
  /// Cluster time alone is ambiguous, because a restart resumes it from the last entry.
  package struct Point: Sendable {
    package var time: ClusterTime
    /// The applied indexes of the samples before and after the point.
    package let minIndex: LogIndex
    package let maxIndex: LogIndex
    /// The timestamps of those samples, if cluster time stopped at an unknown moment between them.
    package var gap: ClosedRange<UInt64>?
  }

  /// The nanoseconds by which neighboring samples can disagree although the clock didn't step.
  private static let resolution: UInt64 = 1_500_000_000

  package private(set) var samples: [(timestamp: UInt64, time: ClusterTime, applied: LogIndex?)] =
    []

  package init() {}

  package init(_ bytes: [UInt8]) {
    let end = bytes.lastIndex(of: UInt8(ascii: "\n")) ?? 0
    for line in bytes[..<end].split(separator: UInt8(ascii: "\n")) {
      let numbers = line.split(separator: UInt8(ascii: " ")).map { field in
        UInt64(String(decoding: field, as: UTF8.self))
      }
      guard (2...3).contains(numbers.count), let timestamp = numbers[0], let time = numbers[1]
      else { continue }
      let applied = numbers.count == 3 ? numbers[2].map { LogIndex($0) } : nil
      samples.append((timestamp, ClusterTime(time), applied))
    }
  }

  /// Encodes one sample as a line.
  package static func line(
    timestamp: UInt64,
    _ time: ClusterTime,
    applied: LogIndex? = nil
  ) -> [UInt8] {
    Array("\(timestamp) \(time)\(applied.map { " \($0)" } ?? "")\n".utf8)
  }

  /// Appends the samples of `other` that are newer than all of these.
  package mutating func append(_ other: ClockSamples) {
    let newest = samples.last?.time
    samples += other.samples.filter { sample in newest.map { sample.time > $0 } ?? true }
  }

  /// Returns the latest cluster time at which no entry after `index` had been committed.
  ///
  /// An idle cluster writes no entries, so this can be much later than the time of that entry.
  package func latestTime(coveredBy index: LogIndex) -> ClusterTime? {
    samples.last { $0.applied ?? LogIndex(.max) <= index }?.time
  }

  /// Returns the Unix time in milliseconds at a cluster time, or `nil` if there are no samples.
  package func timestamp(at time: ClusterTime) -> UInt64? {
    guard let sample = samples.last(where: { $0.time <= time }) else {
      return samples.first?.timestamp
    }
    return sample.timestamp + (time.rawValue - sample.time.rawValue) / 1_000_000
  }

  /// Returns the points at which the wall clock showed a Unix time in milliseconds.
  ///
  /// The result is in ascending order. It has several elements if the wall clock stepped back, and
  /// none if the timestamp precedes all samples.
  ///
  /// The wall clock can pass a timestamp while cluster time stands still, either during an outage
  /// or in a forward step. That counts only if it never showed the timestamp at another time.
  package func points(at timestamp: UInt64) -> [Point] {
    var (shown, skipped) = ([Point](), [Point]())
    for (index, sample) in samples.enumerated() where sample.timestamp <= timestamp {
      let elapsed = (timestamp - sample.timestamp).multipliedReportingOverflow(by: 1_000_000)
      let sum = sample.time.rawValue.addingReportingOverflow(elapsed.partialValue)
      var point = Point(
        time: ClusterTime(elapsed.overflow || sum.overflow ? .max : sum.partialValue),
        minIndex: sample.applied ?? .zero,
        maxIndex: samples[(index + 1)...].first { $0.applied != nil }?.applied ?? LogIndex(.max)
      )
      guard index + 1 < samples.count else {
        skipped.append(point)
        break
      }
      let next = samples[index + 1]
      let advance = Double(next.time.rawValue) - Double(sample.time.rawValue)
      if sample.timestamp < timestamp, timestamp < next.timestamp, point.minIndex < point.maxIndex,
        Double(next.timestamp - sample.timestamp) * 1e6 - advance > Double(Self.resolution)
      {
        point.gap = sample.timestamp...next.timestamp
      }
      if point.time <= next.time {
        shown.append(point)
      } else if timestamp < next.timestamp {
        point.time = max(sample.time, next.time)
        skipped.append(point)
      }
    }
    var points: [Point] = []
    // A clock that was briefly behind skips timestamps from before the archive on its way back.
    let usesSkipped = shown.isEmpty && timestamp >= samples.first?.timestamp ?? 0
    for point in (usesSkipped ? skipped : shown).sorted(by: { $0.time < $1.time })
    where points.last.map({ point.time.rawValue - $0.time.rawValue > Self.resolution }) ?? true {
      points.append(point)
    }
    return points
  }

  package static func == (lhs: ClockSamples, rhs: ClockSamples) -> Bool {
    lhs.samples.elementsEqual(rhs.samples) { $0 == $1 }
  }
}

extension JournalInspection {
  /// Creates a view of an archive as of a cluster time.
  ///
  /// The view contains only the snapshots at or before that time and the segments that start before
  /// the next snapshot.
  ///
  /// - Parameters:
  ///   - disk: The archived files, optionally combined with the files of their journal.
  ///   - time: The time to restore to. The view may also contain later entries.
  ///   - maxIndex: The highest index that the log can have had at that time.
  /// - Throws: ``JournalError`` if the archive starts after `time` or can't be read.
  package init(
    ofArchive disk: any Disk,
    at time: ClusterTime,
    maxIndex: LogIndex = LogIndex(.max)
  ) throws(JournalError) {
    let names = try Journal.mapDiskError { () throws(DiskError) in try disk.list() }
    let headers = names.filter { FileName.segmentNumber($0) != nil }.compactMap { name in
      Archive.header(of: name, in: disk).map { (name, $0) }
    }
    guard let owner = headers.first?.1.identity else { throw .identityMissing }
    var baseIndex: LogIndex?
    var nextSnapshotIndex = LogIndex(.max)
    var snapshots: [(index: LogIndex, name: String)] = []
    for name in names {
      guard let index = FileName.snapshotIndex(name) else { continue }
      snapshots.append((index, name))
      guard let header = try? SnapshotReader(name, in: disk, of: nil).header else { continue }
      if header.metadata.time <= time, index <= maxIndex {
        baseIndex = max(baseIndex ?? index, index)
      } else {
        nextSnapshotIndex = min(nextSnapshotIndex, index)
      }
    }
    // Without a time limit, a snapshot whose header is corrupt must be reported, not skipped.
    if time == ClusterTime(.max) { baseIndex = LogIndex(.max) }
    let logStart = headers.map(\.1.summary.last.index).min() ?? .zero
    guard baseIndex != nil || logStart == .zero else { throw .timeBeforeArchiveStart }
    var hiddenFiles = headers.filter { $0.1.summary.last.index >= nextSnapshotIndex }.map(\.0)
    // Hide the marker files too, or recovery would report the hidden segments as missing.
    if !hiddenFiles.isEmpty { hiddenFiles += names.filter { FileName.markedSegment($0) != nil } }
    hiddenFiles += snapshots.filter { $0.index > baseIndex ?? .zero }.map(\.name)
    self.init(
      DiskView(of: disk, without: Set(hiddenFiles)),
      IdentityFile(owner: owner, incarnation: .zero)
    )
  }
}

/// A read-only view of a disk that omits some files from its listing.
private final class DiskView: Disk {
  private let disk: any Disk
  private let hiddenFiles: Set<String>

  init(of disk: any Disk, without hiddenFiles: Set<String>) {
    self.disk = disk
    self.hiddenFiles = hiddenFiles
  }

  func list() throws(DiskError) -> [String] { try disk.list().filter { !hiddenFiles.contains($0) } }
  func byteCount(of name: String) throws(DiskError) -> Int { try disk.byteCount(of: name) }
  func identity(of name: String) throws(DiskError) -> FileIdentity { try disk.identity(of: name) }
  func waitForEarlierWrites(to names: [String]) throws(DiskError) {
    try disk.waitForEarlierWrites(to: names)
  }
  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    try disk.read(name, at: offset, byteCount: byteCount)
  }
  func takeCompletions() -> [DiskCompletion] { [] }

  func perform(_ operation: DiskOperation) throws(DiskError) {
    preconditionFailure("cannot modify a read-only archive view")
  }
  func submit(_ work: any DiskWork, id: UInt64) {
    preconditionFailure("cannot modify a read-only archive view")
  }
  func write(_ buffer: DiskBuffer, to name: String, at offset: Int, id: UInt64) {
    preconditionFailure("cannot modify a read-only archive view")
  }
}

package import RoostBase
import RoostRaft

/// The folder in a data directory that keeps what the journal does not need any more, so that any moment of the last days can be
/// restored.
///
/// Full segments and old snapshots are moved there instead of being removed. They never change again, so any program may copy them
/// away. The file `clock` says which moment of the calendar was which cluster time.
package enum Archive {
  /// The folder's name.
  package static let folder = "archive"
  /// The file with ``ClockSamples``.
  package static let clock = "clock"

  /// The files that no moment from `start` on needs, in the order in which they may be removed.
  ///
  /// What is needed begins with the newest snapshot that was written before `start`.
  ///
  /// - Parameters:
  ///   - names: All files of the archive.
  ///   - files: Where they lie.
  ///   - isOld: Whether a file was last written before `start`.
  /// - Returns: Their names.
  package static func expiredFiles(
    among names: [String],
    in files: any ReadableFiles,
    isOld: (String) -> Bool
  ) -> [String] {
    let snapshots = names.compactMap { name in FileName.snapshotIndex(name).map { ($0, name) } }
    guard let first = snapshots.filter({ isOld($0.1) }).map(\.0).max() else { return [] }
    let segments = names.filter { FileName.segmentNumber($0) != nil }.sorted()
    var superfluous = snapshots.filter { $0.0 < first }.map(\.1)
    for (name, next) in zip(segments, segments.dropFirst()) {
      guard let header = header(of: next, in: files), header.summary.last.index <= first else {
        break
      }
      superfluous.append(name)
    }
    return superfluous
  }

  static func header(of segment: String, in files: any ReadableFiles) -> SegmentHeader? {
    guard
      let bytes = try? files.read(segment, at: 0, byteCount: SegmentHeader.areaByteCount)
    else { return nil }
    return [0, SegmentHeader.secondCopy].lazy.compactMap { offset in
      guard bytes.count >= offset + SegmentHeader.byteCount else { return nil }
      let copy = bytes.span.extracting(offset..<offset + SegmentHeader.byteCount)
      return try? SegmentHeader(decoding: copy)
    }.first
  }
}

/// Which moment of the calendar was which cluster time, as a node has noted it about once a minute.
///
/// Lines of two decimal numbers: milliseconds since 1970, and cluster time in nanoseconds. The last line may be cut.
package struct ClockSamples: Equatable, Sendable {
  package private(set) var notes: [(moment: UInt64, time: ClusterTime)] = []

  package init() {}

  package init(_ bytes: [UInt8]) {
    let end = bytes.lastIndex(of: UInt8(ascii: "\n")) ?? 0
    for line in bytes[..<end].split(separator: UInt8(ascii: "\n")) {
      let numbers = line.split(separator: UInt8(ascii: " ")).map { word in
        UInt64(String(decoding: word, as: UTF8.self))
      }
      guard numbers.count == 2, let moment = numbers[0], let time = numbers[1] else { continue }
      notes.append((moment, ClusterTime(time)))
    }
  }

  /// The line of one note.
  package static func line(moment: UInt64, _ time: ClusterTime) -> [UInt8] {
    Array("\(moment) \(time)\n".utf8)
  }

  /// The cluster time at a moment, milliseconds since 1970; nil before the first note.
  package func time(at moment: UInt64) -> ClusterTime? {
    guard let place = notes.lastIndex(where: { $0.moment <= moment }) else { return nil }
    let passed = (moment - notes[place].moment).multipliedReportingOverflow(by: 1_000_000)
    let start = notes[place].time.rawValue
    let end = start.addingReportingOverflow(passed.overflow ? .max : passed.partialValue)
    let time = end.overflow ? .max : end.partialValue
    // Cluster time stands still without a leader, so it is never past the next note.
    let next = place + 1 < notes.count ? notes[place + 1].time.rawValue : .max
    return ClusterTime(max(start, min(time, next)))
  }

  package static func == (left: ClockSamples, right: ClockSamples) -> Bool {
    left.notes.elementsEqual(right.notes) { $0 == $1 }
  }
}

extension JournalInspection {
  /// Reads an archive as it was at a cluster time: as if the newest snapshot before it, and the log up to a little behind it, were all
  /// there is.
  ///
  /// - Parameters:
  ///   - disk: The files of an archive, or of an archive and the journal that they came from.
  ///   - time: The moment; entries behind it may be found.
  /// - Throws: If the archive begins later.
  package init(ofArchive disk: any Disk, at time: ClusterTime) throws(JournalError) {
    let names = try Journal.attempt { () throws(DiskError) in try disk.list() }
    let headers = names.filter { FileName.segmentNumber($0) != nil }.compactMap { name in
      Archive.header(of: name, in: disk).map { (name, $0) }
    }
    guard let owner = headers.first?.1.identity else { throw .identityMissing }
    var chosen: LogIndex?
    var next = LogIndex(.max)
    var snapshots: [(index: LogIndex, name: String)] = []
    for name in names {
      guard let index = FileName.snapshotIndex(name) else { continue }
      snapshots.append((index, name))
      var reader = SnapshotFileReader(name, on: disk, of: owner.cluster)
      guard (try? reader.nextPiece()) != nil, let label = reader.label else { continue }
      if label.mark.time <= time {
        chosen = max(chosen ?? index, index)
      } else {
        next = min(next, index)
      }
    }
    let begins = headers.map(\.1.summary.last.index).min() ?? .zero
    guard chosen != nil || begins == .zero else { throw .archiveBeginsLater }
    var hidden = headers.filter { $0.1.summary.last.index >= next }.map(\.0)
    // The marker would report the segments that this view hides as missing.
    if !hidden.isEmpty { hidden += names.filter { FileName.markedSegment($0) != nil } }
    hidden += snapshots.filter { $0.index != chosen }.map(\.name)
    self.init(
      DiskView(of: disk, without: Set(hidden)),
      IdentityFile(owner: owner, incarnation: .zero)
    )
  }
}

/// A disk without some of its files, for reading alone.
private final class DiskView: Disk {
  private let disk: any Disk
  private let hidden: Set<String>

  init(of disk: any Disk, without hidden: Set<String>) {
    self.disk = disk
    self.hidden = hidden
  }

  func list() throws(DiskError) -> [String] { try disk.list().filter { !hidden.contains($0) } }
  func byteCount(of name: String) throws(DiskError) -> Int { try disk.byteCount(of: name) }
  func identity(of name: String) throws(DiskError) -> FileIdentity { try disk.identity(of: name) }
  func waitForEarlierWrites(to names: [String]) throws(DiskError) {
    try disk.waitForEarlierWrites(to: names)
  }
  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    try disk.read(name, at: offset, byteCount: byteCount)
  }
  func open(_ name: String) throws(DiskError) -> any OpenFile { try disk.open(name) }
  func takeCompletions() -> [DiskCompletion] { [] }

  func perform(_ operation: DiskOperation) throws(DiskError) {
    preconditionFailure("an archive is not changed by who reads it")
  }
  func submit(_ work: any DiskWork, number: UInt64) {
    preconditionFailure("an archive is not changed by who reads it")
  }
  func write(_ buffer: DiskBuffer, to name: String, at offset: Int, number: UInt64) {
    preconditionFailure("an archive is not changed by who reads it")
  }
}

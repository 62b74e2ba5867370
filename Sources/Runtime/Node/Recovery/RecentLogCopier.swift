import RoostJournal
import RoostPlatform
import Synchronization

/// Copies the segments and snapshots that are still in use into the archive.
///
/// The journal archives a file only after a snapshot has made it obsolete, which can take weeks in
/// a quiet cluster. The copies have their own names, so they never overwrite an archived file.
///
/// Snapshots are copied first and segments in order, so the archive is restorable at every step.
final class RecentLogCopier: Sendable {
  private static let chunkByteCount = 1 << 20
  /// The name of an incomplete copy in the data directory, which the journal removes at startup.
  private static let temporaryName = "archive-copy.new"
  /// The size above which a snapshot is copied only once it is ``minLargeSnapshotAge`` old.
  ///
  /// A busy cluster archives its snapshots sooner than that, so copying them would waste I/O.
  private static let largeSnapshotByteCount = 16 << 20
  /// The age in seconds at which a large snapshot is copied.
  private static let minLargeSnapshotAge = 60

  private let path: String
  private let log: (@Sendable (RoostLogLevel, String) -> Void)?
  /// The last problem that was logged, or `nil` if the last attempt succeeded.
  private let lastProblem = Mutex<String?>(nil)

  init(in dataDirectory: String, log: (@Sendable (RoostLogLevel, String) -> Void)?) {
    path = dataDirectory
    self.log = log
  }

  /// Brings the copies up to date, and logs a failure unless it repeats the previous one.
  func copy(through end: Archive.LogEnd) {
    var problem: String?
    do throws(SystemError) {
      if try !updateCopies(through: end) { problem = "the disk is nearly full" }
    } catch {
      problem = "\(error)"
    }
    let previous = lastProblem.withLock { [problem] last in exchange(&last, with: problem) }
    guard let problem, problem != previous else { return }
    log?(.warning, "cannot copy the recent log to the archive: \(problem)")
  }

  /// Returns `false` if there isn't enough free space for the copies.
  private func updateCopies(through end: Archive.LogEnd) throws(SystemError) -> Bool {
    let data = try Directory(at: path)
    let archive = try Directory(at: "\(path)/\(Archive.directoryName)", creating: true)
    let names = try data.names()
    let (snapshots, segments) = Archive.filesInUse(among: names, through: end)
    var copies: Set<String> = []
    for copy in try archive.names() where copy.hasPrefix(Archive.copyPrefix) {
      let name = String(copy.dropFirst(Archive.copyPrefix.count))
      if names.contains(name) { copies.insert(name) } else { try archive.remove(copy) }
    }
    // The newest segment with a copy may have been copied before it was complete.
    let newestCopy = segments.last { copies.contains($0) }
    for name in snapshots + segments where !copies.contains(name) || name == newestCopy {
      guard let source = try openUnlessArchived(name, in: data) else { continue }
      let size = try source.byteCount()
      // The age is negative if the wall clock has stepped back.
      let age = SystemClock.wallClock().seconds - (try source.modificationTime())
      if snapshots.contains(name), size > Self.largeSnapshotByteCount,
        abs(age) < Self.minLargeSnapshotAge
      {
        return true
      }
      let byteCount = name == end.fileName ? min(end.byteCount, size) : size
      if name == newestCopy, try isCurrent(copyOf: source, through: byteCount, in: archive) {
        continue
      }
      if let free = data.space()?.free, free < Int(ArchiveManager.minFreeBytes) + byteCount {
        return false
      }
      try writeCopy(of: source, through: byteCount, in: data)
    }
    return true
  }

  /// Opens a file, or returns `nil` if the journal has moved it since the directory was listed.
  private func openUnlessArchived(
    _ name: String,
    in data: borrowing Directory
  ) throws(SystemError) -> File? {
    do throws(SystemError) {
      return try data.open(name, for: .reading)
    } catch {
      guard try !data.names().contains(name) else { throw error }
      return nil
    }
  }

  /// Returns whether the copy of a segment has the first `byteCount` bytes of the original.
  private func isCurrent(
    copyOf source: borrowing File,
    through byteCount: Int,
    in archive: borrowing Directory
  ) throws(SystemError) -> Bool {
    let copy = try archive.open(Archive.copyPrefix + source.name, for: .reading)
    // Segments are only appended to, and the end of a full one may be unused.
    let isComplete = try byteCount == source.byteCount()
    let start = isComplete ? 0 : max(0, byteCount - Self.chunkByteCount / 16)
    for offset in stride(from: start, to: byteCount, by: Self.chunkByteCount) {
      let count = min(Self.chunkByteCount, byteCount - offset)
      let original = try source.read(at: offset, byteCount: count)
      guard try copy.read(at: offset, byteCount: count) == original else { return false }
    }
    return true
  }

  /// Replaces a file's copy with its first `byteCount` bytes, padded with zeros to the full size.
  private func writeCopy(
    of source: borrowing File,
    through byteCount: Int,
    in data: borrowing Directory
  ) throws(SystemError) {
    try data.remove(Self.temporaryName)
    defer { try? data.remove(Self.temporaryName) }
    let copy = try data.open(Self.temporaryName, for: .creating)
    for offset in stride(from: 0, to: byteCount, by: Self.chunkByteCount) {
      let count = min(Self.chunkByteCount, byteCount - offset)
      try copy.write(try source.read(at: offset, byteCount: count), at: offset)
    }
    try copy.resize(to: try source.byteCount())
    try copy.sync()
    copy.dropCache()
    let name = "\(Archive.directoryName)/\(Archive.copyPrefix)\(source.name)"
    try data.rename(Self.temporaryName, to: name)
  }
}

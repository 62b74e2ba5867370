import RoostBase
import RoostRaft

extension Corruption {
  /// Describes a failed read, or returns `nil` if the error doesn't indicate a damaged file.
  init?(reading file: String, _ error: DiskError) {
    guard !error.isResourceShortage else { return nil }
    let reason = error.reason == .notFound ? "the file is missing" : "\(error)"
    self.init(file: file, offset: 0, reason: reason)
  }

  /// Describes an error from verifying a file, or returns `nil` if it doesn't indicate damage.
  init?(verifying file: String, _ error: JournalError) {
    switch error {
    case .disk(let error): self.init(reading: file, error)
    case .corruptSnapshot(let corruption): self = corruption
    default: self.init(file: file, offset: 0, reason: "invalid contents")
    }
  }

  /// Describes a file with the wrong size, or returns `nil` if the size is right.
  init?(file: String, byteCount: Int, expected: Int) {
    guard byteCount != expected else { return nil }
    self.init(file: file, offset: byteCount, reason: "wrong file size, expected \(expected) bytes")
  }
}

/// A job that looks up the size and identity of files without reading them.
struct StatFilesJob: DiskWork {
  let files: [JournalFile]
  /// The result for each of `files`.
  private(set) var results: [Result<FileStatus, DiskError>] = []

  init(_ files: [JournalFile]) { self.files = files }

  mutating func next(reading directory: any ReadableFiles) -> DiskOperation? {
    results = files.map { file in
      do throws(DiskError) {
        return .success(try directory.status(of: file.name))
      } catch {
        return .failure(error)
      }
    }
    return nil
  }
}

/// A job that verifies a file's contents as stored on the device.
///
/// Each submission reads about `byteLimit` bytes. Submit the job again until it has finished.
struct VerifyFileJob: DiskWork {
  let file: JournalFile
  /// Whether the job runs ahead of the regular pass because a read of the file has failed.
  var isUrgent = false
  var byteLimit = 0
  /// The number of bytes read since the caller last reset this count.
  var byteCount = 0
  private(set) var isFinished = false
  private(set) var corruption: Corruption?

  private let owner: JournalIdentity
  private let incarnation: Incarnation
  /// The newest snapshot when the job was created, which a snapshot file must match.
  private let snapshot: StoredSnapshot?
  private var reader: SnapshotReader?
  private var segment: SegmentIterator?
  /// The last group that was durable in the segment when the job was created, or 0 if none was.
  private var lastGroup: UInt64 = 0
  /// The check of the space that the log hadn't reached when the job was created, if any.
  private var unusedSpace: SectorVerifier?
  /// Whether `corruption` is in that space.
  private(set) var isCorruptionInUnusedSpace = false

  /// Creates a job, or returns `nil` if the file has no contents to verify.
  init?(_ file: JournalFile, of journal: Journal) {
    self.file = file
    owner = journal.identity
    incarnation = journal.scrubber.incarnation
    snapshot = journal.snapshots.newest
    switch file {
    case .marker: return nil
    // Verify only the spare that becomes the next segment. The files in `recycledSegments` are
    // verified by `PrepareSpareJob` when they are reused.
    case .spare(let number):
      guard case .ready(let spare) = journal.spare, spare.number == number else { return nil }
      includeUnusedSpace(0..<spare.byteCount, of: spare.reuse?.originalNumber ?? number)
    case .segment(let number):
      lastGroup = journal.scrubber.lastGroups[number] ?? 0
      let active = journal.active
      guard number == active.number else { break }
      includeUnusedSpace(
        active.offset..<active.byteCount,
        of: active.reuse?.originalNumber ?? number
      )
    case .identity, .snapshot: break
    }
  }

  private mutating func includeUnusedSpace(_ range: Range<Int>, of originalNumber: UInt64) {
    unusedSpace = SectorVerifier(
      file.name,
      range: range.clamped(to: SegmentHeader.areaByteCount..<Int.max),
      salt: SegmentSalt(owner, segment: originalNumber)
    )
  }

  /// Whether the job is long-running, which is the case only for a snapshot.
  ///
  /// Long-running jobs use a low-priority thread, which the scheduler may starve. Segments must not
  /// be read there, because a read of the active segment can hold a file lock that log writes need.
  var isLongRunning: Bool { if case .snapshot = file { true } else { false } }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    let device = UncachedFiles(files)
    do throws(JournalError) {
      while !isFinished, device.byteCount == 0 {
        switch file {
        case .identity: try verifyIdentity(on: device)
        case .segment(let number): try verifyGroup(of: number, on: device)
        case .spare: try verifySpare(on: device)
        default: try verifyChunk(on: device)
        }
      }
    } catch {
      corruption = Corruption(verifying: file.name, error)
      isFinished = true
    }
    byteCount += device.byteCount
    return isFinished || byteCount >= byteLimit ? nil : .pause
  }

  private mutating func fail(at offset: Int = 0, _ reason: String) {
    corruption = Corruption(file: file.name, offset: offset, reason: reason)
    isFinished = true
  }

  private mutating func verifyIdentity(on device: UncachedFiles) throws(JournalError) {
    let (bytes, status) = try Journal.mapDiskError { [name = file.name] () throws(DiskError) in
      (try device.read(name, at: 0, byteCount: 4096), try device.status(of: name))
    }
    let stored = try IdentityFile(decoding: bytes)
    isFinished = true
    corruption = stored.corruption
    if stored.owner != owner || stored.incarnation != incarnation {
      fail("the file belongs to another member")
    } else if let original = stored.fileIdentity,
      status.identity?.isSameFile(as: original) == false
    {
      fail("the file was replaced")
    }
  }

  private mutating func verifyChunk(on device: UncachedFiles) throws(JournalError) {
    if reader == nil { reader = try SnapshotReader(file.name, in: device, of: owner.cluster) }
    guard try reader?.nextChunk(from: device) == nil else { return }
    isFinished = true
    if reader?.verifiedSnapshot != snapshot { fail("the file was replaced") }
  }

  private mutating func verifyGroup(
    of number: UInt64,
    on device: UncachedFiles
  ) throws(JournalError) {
    guard let nextGroup = segment?.nextGroup else {
      return try verifyHeader(of: number, on: device)
    }
    guard nextGroup <= lastGroup else { return try verifyUnusedChunk(on: device) }
    guard segment?.next(reading: device) == nil else { return }
    if let error = device.error { throw .disk(error) }
    fail(at: segment?.offset ?? 0, "group \(nextGroup) is missing or corrupt")
  }

  private mutating func verifyHeader(
    of number: UInt64,
    on device: UncachedFiles
  ) throws(JournalError) {
    guard case .started(let header) = try headerState(on: device), header.number == number,
      header.identity == owner
    else { return fail("the segment header is corrupt") }
    segment = SegmentIterator(header)
  }

  /// Returns the state of the segment header, which is corrupt if either copy is.
  private func headerState(on device: UncachedFiles) throws(JournalError) -> SegmentFile.State {
    let bytes = try Journal.mapDiskError { [name = file.name] () throws(DiskError) in
      try device.read(name, at: 0, byteCount: SegmentHeader.areaByteCount)
    }
    var findings: [RecoveryFinding] = []
    let (state, _) = try SegmentFile.state(of: bytes, name: file.name, findings: &findings)
    return findings.isEmpty ? state : .corrupt
  }

  private mutating func verifySpare(on device: UncachedFiles) throws(JournalError) {
    guard unusedSpace?.isFinished == true else {
      try verifyUnusedChunk(on: device)
      isFinished = corruption != nil
      return
    }
    isFinished = true
    if try headerState(on: device) == .corrupt { fail("the segment header is corrupt") }
  }

  private mutating func verifyUnusedChunk(on device: UncachedFiles) throws(JournalError) {
    do throws(DiskError) {
      corruption = try unusedSpace?.verifyNextChunk(in: device)
    } catch {
      throw .disk(error)
    }
    isCorruptionInUnusedSpace = corruption != nil
    isFinished = corruption != nil || unusedSpace?.isFinished != false
  }
}

/// A view of a directory that bypasses the page cache and records what was read.
private final class UncachedFiles: ReadableFiles {
  private let files: any ReadableFiles
  private(set) var byteCount = 0
  /// The error from the last failed read.
  private(set) var error: DiskError?

  init(_ files: any ReadableFiles) { self.files = files }

  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    do throws(DiskError) {
      let bytes = try files.readUncached(name, at: offset, byteCount: byteCount)
      self.byteCount += bytes.count
      return bytes
    } catch {
      self.error = error
      throw error
    }
  }

  func status(of name: String) throws(DiskError) -> FileStatus { try files.status(of: name) }
}

/// A job that atomically replaces the identity file, recording the new file's own identity.
struct RewriteIdentityJob: DiskWork {
  private static let temporaryName = FileName.temporary(FileName.identity)

  private var contents: IdentityFile?
  private var operations: ArraySlice<DiskOperation> = [
    .remove(RewriteIdentityJob.temporaryName),
    .write(RewriteIdentityJob.temporaryName, offset: 0, bytes: []),
  ]
  /// Whether the new file was written.
  private(set) var didWrite = false

  init(_ contents: IdentityFile) { self.contents = contents }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    let name = Self.temporaryName
    if operations.isEmpty, let contents = self.contents.take(),
      let file = try? files.status(of: name).identity
    {
      operations = [
        .write(name, offset: 0, bytes: contents.bytes(for: file)), .sync(name),
        .rename(name, to: FileName.identity), .syncDirectory,
      ]
      didWrite = true
    }
    return operations.popFirst()
  }
}

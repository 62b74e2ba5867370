package import RoostBase
package import RoostRaft

// Snapshots are read while the node runs: by the disk's background thread, never by the caller's.

/// Takes the pieces of a snapshot's state in their order, on the thread that reads them.
package protocol SnapshotSink: Sendable {
  /// Takes the files that the snapshot is read from, before the first piece.
  mutating func begin(_ contents: SnapshotFileSet)

  /// Takes the next piece.
  ///
  /// - Throws: If it is not what a snapshot of such a state holds.
  mutating func add(_ piece: [UInt8]) throws(WireError)

  /// Builds what follows from the pieces, after the last.
  ///
  /// - Throws: If the pieces make no state.
  mutating func finish() throws(WireError)
}

extension SnapshotSink {
  /// Most sinks need nothing but the pieces.
  package mutating func begin(_ contents: SnapshotFileSet) {}
}

/// Reads some bytes of a snapshot's file.
struct ReadSnapshotChunkJob: DiskWork {
  let tag: UInt64
  let name: String
  let offset: Int
  let byteCount: Int
  private(set) var result: Result<[UInt8], DiskError>?

  init(tag: UInt64, of name: String, at offset: Int, byteCount: Int) {
    self.tag = tag
    self.name = name
    self.offset = offset
    self.byteCount = byteCount
  }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    do throws(DiskError) {
      result = .success(try files.read(name, at: offset, byteCount: byteCount))
    } catch {
      result = .failure(error)
    }
    return nil
  }
}

/// Reads a whole snapshot into a sink, one piece at a time, and lets other work on in between.
struct LoadSnapshotJob: DiskWork {
  private var file: SnapshotFile
  /// Nil if nothing came of it.
  private(set) var sink: (any SnapshotSink)?
  /// Why the sink is of no use.
  private(set) var failure: JournalError?

  init(_ name: String, of cluster: ClusterID, into sink: any SnapshotSink) {
    file = SnapshotFile(name, of: cluster)
    self.sink = sink
  }

  var takesLong: Bool { true }

  mutating func releaseResources() { if failure != nil { sink = nil } }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    do throws(JournalError) {
      let piece = try file.nextPiece(from: files) { sink?.begin($0) }
      do throws(WireError) {
        guard let piece else {
          try sink?.finish()
          return nil
        }
        try sink?.add(piece)
        return .pause
      } catch {
        if case .incompatible(let reason) = error { throw JournalError.unusableState(reason) }
        throw file.damage("\(error)")
      }
    } catch {
      failure = error
      return nil
    }
  }
}

/// Lets go of something large, whose memory takes long to give back.
struct DeallocateJob: DiskWork {
  private var held: (any Sendable)?
  private var hasWaited = false

  init(_ held: any Sendable) { self.held = held }

  var takesLong: Bool { true }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    // Whoever handed it over lets go of it meanwhile: the last one to do so frees it.
    defer { hasWaited = true }
    guard hasWaited else { return .pause }
    held = nil
    return nil
  }
}

extension Journal {
  /// Starts work that changes nothing, beside everything else; ``JournalReport/finished`` has it under the tag.
  package func start(_ work: any DiskWork, tag: UInt64) {
    guard failure == nil else { return }
    disk.submit(work, number: background.start(.external(tag)))
  }

  /// The way through a snapshot; nil if there is none of that place.
  package func walk(through index: LogIndex) -> SnapshotFileIterator? {
    guard snapshots.files.contains(index) else { return nil }
    return SnapshotFileIterator(FileName.snapshot(index), of: identity.cluster)
  }

  /// Frees something large beside everything else.
  ///
  /// The caller must not keep it beyond this call.
  package func free(_ held: consuming any Sendable) {
    disk.submit(DeallocateJob(held), number: background.start(.other))
  }

  /// Starts reading bytes of a snapshot's file for another node; ``JournalReport/snapshotParts`` has them
  /// under the tag.
  ///
  /// The file stays until one newer snapshot more has been saved, so that a slow transfer comes to an end.
  package func startReading(
    _ snapshot: SnapshotDescriptor,
    at offset: UInt64,
    byteCount: Int,
    tag: UInt64
  ) {
    guard failure == nil else { return }
    let index = snapshot.mark.index
    if snapshots.files.contains(index) { snapshots.lastSent = index }
    let work = ReadSnapshotChunkJob(
      tag: tag,
      of: FileName.snapshot(index),
      at: Int(clamping: offset),
      byteCount: byteCount
    )
    disk.submit(work, number: background.start(.read))
  }

  /// Starts reading the newest snapshot into a sink; ``JournalReport/loaded`` has the sink once it is full.
  ///
  /// The file stays for as long as it is read. If another one is still being read, that one is given up and
  /// not reported.
  package func startLoading(into sink: any SnapshotSink) {
    guard failure == nil else { return }
    guard let newest = snapshots.newest else {
      preconditionFailure("a snapshot is loaded after it was received or saved")
    }
    let name = FileName.snapshot(newest.label.index)
    let number = background.start(.load(newest))
    snapshots.loading = (number, newest.label.index)
    // Without its file the reading of an older one ends.
    archiveOrDelete(unneededSnapshots())
    disk.submit(LoadSnapshotJob(name, of: identity.cluster, into: sink), number: number)
  }

  func didRead(_ completion: DiskCompletion, into report: inout JournalReport) {
    guard let part = completion.work as? ReadSnapshotChunkJob, let result = part.result else {
      failure = failure ?? completion.error
      return
    }
    switch result {
    case .success(let bytes): report.snapshotParts.append((part.tag, bytes))
    case .failure(let error):
      report.snapshotParts.append((part.tag, nil))
      if error.reason != .missing { report.readFailure = error }
    }
  }

  func didLoad(
    _ stored: StoredSnapshot,
    _ completion: DiskCompletion,
    into report: inout JournalReport
  ) {
    guard completion.number == snapshots.loading?.number else { return }
    snapshots.loading = nil
    archiveOrDelete(unneededSnapshots())
    guard let loading = completion.work as? LoadSnapshotJob else {
      failure = failure ?? completion.error
      return
    }
    if let failure = loading.failure {
      report.loadFailure = failure
    } else if let sink = loading.sink {
      report.loaded = (stored.descriptor, sink)
    }
  }
}

package import RoostBase
package import RoostRaft

// While the node is running, snapshots are read only on the disk's background thread.

/// A consumer that receives a snapshot's chunks in order on the thread that reads them.
package protocol SnapshotSink: Sendable {
  /// Consumes the next chunk, throwing if its contents are invalid.
  mutating func add(_ chunk: [UInt8]) throws(WireError)

  /// Builds the state after the last chunk, throwing if it is incomplete or invalid.
  mutating func finish() throws(WireError)
}

/// A job that loads a snapshot into a sink, yielding to other jobs between chunks.
struct LoadSnapshotJob: DiskWork {
  private let name: String
  private let cluster: ClusterID
  private var reader: SnapshotReader?
  /// The sink, or `nil` if it was released after a failure.
  private(set) var sink: (any SnapshotSink)?
  /// The error that stopped the load, if any.
  private(set) var failure: JournalError?

  init(_ name: String, of cluster: ClusterID, into sink: any SnapshotSink) {
    self.name = name
    self.cluster = cluster
    self.sink = sink
  }

  var isLongRunning: Bool { true }

  mutating func releaseResources() { if failure != nil { sink = nil } }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    do throws(JournalError) {
      var reader =
        if let reader { reader } else { try SnapshotReader(name, in: files, of: cluster) }
      let chunk = try reader.nextChunk(from: files)
      self.reader = reader
      do throws(WireError) {
        guard let chunk else {
          try sink?.finish()
          return nil
        }
        try sink?.add(chunk)
        return .pause
      } catch {
        if case .incompatible(let reason) = error { throw JournalError.unusableState(reason) }
        throw reader.corruption("\(error)")
      }
    } catch {
      failure = error
      return nil
    }
  }
}

/// A job that deallocates a large value on the background thread.
struct DeallocateJob: DiskWork {
  private var value: (any Sendable)?
  private var hasYielded = false

  init(_ value: any Sendable) { self.value = value }

  var isLongRunning: Bool { true }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    // Yield once so that the caller can drop its reference and this thread releases the last one.
    defer { hasYielded = true }
    guard hasYielded else { return .pause }
    value = nil
    return nil
  }
}

extension Journal {
  /// Starts a read-only background job, which a later poll returns.
  package func start(_ work: any DiskWork) {
    guard failure == nil else { return }
    disk.submit(work, id: backgroundJobs.start(.external))
  }

  /// Deallocates a large value in the background.
  ///
  /// The caller must not retain the value after this call.
  package func free(_ value: consuming any Sendable) {
    disk.submit(DeallocateJob(value), id: backgroundJobs.start(.other))
  }

  /// Starts reading and verifying part of a snapshot file for another node.
  ///
  /// The file is retained for one extra snapshot cycle so that a slow transfer can finish.
  package func startReading(_ request: SnapshotRead) {
    guard failure == nil else { return }
    let index = request.snapshot.metadata.index
    if snapshots.files.contains(index) { snapshots.lastSent = index }
    disk.submit(ReadSnapshotChunkJob(request), id: backgroundJobs.start(.read))
  }

  /// Starts loading the newest snapshot into a sink.
  ///
  /// The file is retained until the load has finished. Any load already in progress is abandoned
  /// and not reported.
  package func startLoading(into sink: any SnapshotSink) {
    guard failure == nil else { return }
    guard let newest = snapshots.newest else {
      preconditionFailure("no snapshot to load")
    }
    let name = FileName.snapshot(newest.header.index)
    let id = backgroundJobs.start(.load(newest))
    snapshots.loading = (id, newest.header.index)
    // Removing an older snapshot's file stops any load that is still reading it.
    removeFiles(takeUnneededSnapshots())
    disk.submit(LoadSnapshotJob(name, of: identity.cluster, into: sink), id: id)
  }

  func didRead(_ completion: DiskCompletion) {
    guard let job = completion.work as? ReadSnapshotChunkJob, let result = job.result else {
      failure = failure ?? completion.error
      return
    }
    let index = job.request.snapshot.metadata.index
    // A different snapshot at the same index may have replaced the requested one.
    let newest = snapshots.newest?.descriptor
    guard newest?.metadata.index != index || newest == job.request.snapshot else {
      return events.append(.readSnapshot(job.request, nil))
    }
    switch result {
    case .success(let bytes): events.append(.readSnapshot(job.request, bytes))
    case .failure(let error):
      events.append(.readSnapshot(job.request, nil))
      guard newest == job.request.snapshot else { return }
      recordDamage(Corruption(verifying: job.name, error), to: .snapshot(index))
    }
  }

  func didLoad(_ snapshot: StoredSnapshot, _ completion: DiskCompletion) {
    guard completion.id == snapshots.loading?.id else { return }
    snapshots.loading = nil
    removeFiles(takeUnneededSnapshots())
    guard let job = completion.work as? LoadSnapshotJob else {
      failure = failure ?? completion.error
      return
    }
    if let failure = job.failure {
      events.append(.loaded(snapshot.descriptor, .failure(failure)))
    } else if let sink = job.sink {
      events.append(.loaded(snapshot.descriptor, .success(sink)))
    }
  }
}

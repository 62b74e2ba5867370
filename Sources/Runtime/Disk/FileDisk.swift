package import RoostJournal
import RoostPlatform
import Synchronization

/// A `Disk` backed by a directory, which stays locked for the lifetime of this object.
///
/// Log writes use direct I/O through io_uring if the kernel and file system support it. Otherwise,
/// a dedicated thread calls `write` and `fdatasync`.
///
/// Two more threads run all other jobs. One handles jobs that the log may be waiting for, and the
/// other handles snapshots at low priority. Each thread interleaves its jobs one operation at a
/// time. Submitting a write or a job never blocks the caller.
///
/// If the process runs out of file descriptors, writes and jobs wait until one is available. An
/// embedding app can cause this even though the node limits its own connections.
package final class FileDisk: Disk {
  /// The mechanism used to write the log.
  package enum Backend: Equatable, Sendable {
    case ring
    /// A dedicated thread, with the reason io_uring isn't used.
    case thread(reason: String)
  }

  private let files: DataFiles
  private let completions: DiskCompletionQueue
  private let backgroundWorker: Worker
  private let lowPriorityWorker: Worker
  private let logWriter: any LogWriter
  package let backend: Backend

  /// The maximum number of log writes in flight.
  ///
  /// With io_uring, writes run concurrently, and allowing four is faster than allowing two. The
  /// thread backend writes serially, so it is fastest with one write in flight while new entries
  /// accumulate in the next batch.
  package var maxConcurrentWrites: Int { backend == .ring ? 4 : 1 }

  /// The number of submitted writes and jobs whose completions haven't been collected.
  private var inFlightCount = 0
  /// The log writes that are waiting for a file descriptor, in submission order.
  private var blockedWrites: [(buffer: DiskBuffer, name: String, offset: Int, id: UInt64)] = []
  private static let descriptorRetryInterval = Duration.milliseconds(10)

  /// Opens and locks a data directory, creating it if necessary.
  package init(
    at path: String,
    ring: Bool = true,
    lockPolicy: DirectoryLockPolicy = DirectoryLockPolicy()
  ) throws(DiskError) {
    files = try DataFiles(at: path, lockPolicy: lockPolicy)
    do throws(SystemError) {
      completions = try DiskCompletionQueue()
      backgroundWorker = try Worker(named: "journal-files")
      lowPriorityWorker = try Worker(named: "snapshots", lowPriority: true)
      if !ring {
        backend = .thread(reason: "io_uring disabled by configuration")
      } else if let reason = RingWriter.unavailabilityReason(in: files) {
        backend = .thread(reason: reason)
      } else {
        backend = .ring
      }
      logWriter =
        backend == .ring
        ? try RingWriter(files: files, completions: completions)
        : try ThreadWriter(files: files, completions: completions)
    } catch {
      throw DiskError("open", path, error)
    }
  }

  /// A file descriptor that becomes readable when ``takeCompletions()`` has results.
  package var notificationDescriptor: Int32 { completions.signal.descriptor }

  package func list() throws(DiskError) -> [String] { try files.list() }

  package func byteCount(of name: String) throws(DiskError) -> Int { try files.byteCount(of: name) }

  package func read(
    _ name: String,
    at offset: Int,
    byteCount: Int
  ) throws(DiskError) -> [UInt8] {
    try files.read(name, at: offset, byteCount: byteCount)
  }

  package func identity(of name: String) throws(DiskError) -> FileIdentity {
    try files.identity(of: name)
  }

  package func space() -> DiskSpace? { files.space }

  /// Returns a file's modification time in seconds since the Unix epoch, or `nil` if it's unknown.
  package func modificationTime(of name: String) -> Int? {
    try? files.open(name, for: .reading).modificationTime()
  }

  package func waitForEarlierWrites(to names: [String]) throws(DiskError) {
    try files.waitForEarlierWrites(to: names)
  }

  package func prefetch(_ name: String) {
    try? files.open(name, for: .reading).prefetch()
  }

  package func perform(_ operation: DiskOperation) throws(DiskError) {
    try files.perform(operation)
  }

  package func submit(_ work: any DiskWork, id: UInt64) {
    inFlightCount += 1
    let queue = work.isLongRunning ? lowPriorityWorker.queue : backgroundWorker.queue
    let work = InFlightWork(work)
    FileDisk.advance(on: work, number: id, on: queue, files: files, into: completions)
  }

  /// Performs a job's next operation, then moves the job to the back of the queue.
  ///
  /// An operation that zero-fills a file advances by only one chunk per call.
  private static func advance(
    on work: InFlightWork,
    resuming unfinished: (operation: DiskOperation, fill: FillProgress?)? = nil,
    number: UInt64,
    on queue: Worker.Queue,
    files: DataFiles,
    into completions: DiskCompletionQueue
  ) {
    queue.perform {
      guard let operation = unfinished?.operation ?? work.next(reading: files) else {
        return completions.add(DiskCompletion(id: number, work: work.take(), error: nil))
      }
      var next: (operation: DiskOperation, fill: FillProgress?)?
      do throws(DiskError) {
        if case .fill(let name, let byteCount) = operation {
          let progress = try files.fill(name, byteCount: byteCount, after: unfinished?.fill)
          next = progress.map { (operation, $0) }
        } else {
          try files.perform(operation)
        }
      } catch  where error.isOutOfDescriptors {
        Thread.sleep(for: descriptorRetryInterval)
        next = (operation, nil)
      } catch {
        return completions.add(DiskCompletion(id: number, work: work.take(), error: error))
      }
      advance(on: work, resuming: next, number: number, on: queue, files: files, into: completions)
    }
  }

  package func write(_ buffer: DiskBuffer, to name: String, at offset: Int, id: UInt64) {
    inFlightCount += 1
    files.recentLogByteCount.add(buffer.byteCount, ordering: .relaxed)
    if blockedWrites.isEmpty, logWriter.write(buffer, to: name, at: offset, number: id) { return }
    blockedWrites.append((buffer, name, offset, id))
    scheduleWriteRetry()
  }

  private func scheduleWriteRetry() {
    guard completions.isRetryScheduled.exchange(true, ordering: .relaxed) == false else { return }
    backgroundWorker.queue.perform { [completions] in
      Thread.sleep(for: Self.descriptorRetryInterval)
      completions.isRetryScheduled.store(false, ordering: .relaxed)
      completions.signal.raise()
    }
  }

  /// Resets ``notificationDescriptor`` and retries the writes that need a file descriptor.
  ///
  /// Call this when the descriptor is readable, before ``takeCompletions()``. The methods are
  /// separate for two reasons. Polling for completions without a notification then needs no system
  /// call. Also, the kernel may signal the descriptor after a write's completion has already been
  /// collected.
  package func clearNotification() {
    completions.signal.clear()
    while let next = blockedWrites.first {
      guard logWriter.write(next.buffer, to: next.name, at: next.offset, number: next.id) else {
        return scheduleWriteRetry()
      }
      blockedWrites.removeFirst()
    }
  }

  package func takeCompletions() -> [DiskCompletion] {
    // Avoid system calls when nothing is in flight.
    guard inFlightCount > 0 else { return [] }
    var completed = completions.take()
    for completion in completed { logWriter.releaseBuffer(completion.id) }
    completed += logWriter.takeCompletions()
    inFlightCount -= completed.count
    return completed
  }
}

/// The timeout and logging callback used while waiting for a previous process to release the data
/// directory.
package struct DirectoryLockPolicy: Sendable {
  package var limit: Duration
  package var report: @Sendable (String) -> Void

  /// Creates a policy whose default timeout tolerates only brief contention.
  package init(
    limit: Duration = .milliseconds(500),
    report: @escaping @Sendable (String) -> Void = { _ in }
  ) {
    self.limit = limit
    self.report = report
  }
}

extension FileDisk.Backend: CustomStringConvertible {
  package var description: String {
    switch self {
    case .ring: "io_uring"
    case .thread(let reason): "fdatasync on a thread (\(reason))"
    }
  }
}

/// A box that lets the worker thread mutate a job in place instead of copying its buffers for each
/// operation.
private final class InFlightWork: Sendable {
  private let work: Mutex<any DiskWork>

  init(_ work: any DiskWork) { self.work = Mutex(work) }

  func next(reading files: DataFiles) -> DiskOperation? {
    work.withLock { $0.next(reading: files) }
  }

  /// Releases the finished job's resources and moves the job out of the box.
  func take() -> any DiskWork {
    work.withLock { work in
      work.releaseResources()
      defer { work = OperationList([]) }
      return work
    }
  }
}

/// A thread-safe queue of completions from the worker threads.
final class DiskCompletionQueue: Sendable {
  private let list = Mutex<[DiskCompletion]>([])
  let signal: Signal
  /// Whether a worker is about to raise the signal so that blocked log writes are retried.
  let isRetryScheduled = Atomic(false)

  init() throws(SystemError) { signal = try Signal() }

  func add(_ completion: DiskCompletion) {
    list.withLock { $0.append(completion) }
    signal.raise()
  }

  func take() -> [DiskCompletion] {
    list.withLock { exchange(&$0, with: []) }
  }
}

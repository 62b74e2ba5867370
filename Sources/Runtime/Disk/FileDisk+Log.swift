import RoostJournal
import RoostPlatform
import Synchronization

/// A backend that writes to the log durably and asynchronously.
protocol LogWriter: AnyObject {
  /// Starts a write, or returns `false` without starting it if no file descriptor is available.
  func write(_ buffer: DiskBuffer, to name: String, at offset: Int, number: UInt64) -> Bool
  /// Removes and returns the completions that aren't delivered through the shared queue.
  func takeCompletions() -> [DiskCompletion]
  /// Releases the buffer retained for a completed write.
  func releaseBuffer(_ number: UInt64)
}

/// The temporary file on which the writers try direct I/O.
private let probeFileName = "probe.new"

/// An open log segment, shared by its in-flight writes.
private final class OpenLogFile: Sendable {
  let file: File

  init(_ file: consuming File) { self.file = file }
}

/// A cache of the most recently written log segment.
private struct OpenFiles {
  private var cached: (name: String, file: OpenLogFile)?
  /// Whether the files are written through io_uring.
  ///
  /// The kernel can complete io_uring writes after this process exits. Each file therefore gets a
  /// shared lock, and the next process waits for that lock in
  /// ``DataFiles/waitForEarlierWrites(to:)``.
  ///
  /// The thread backend needs no lock, because its writes can't outlive the process.
  let usesIOUring: Bool
  private let access: File.Access

  init(forRing usesIOUring: Bool, access: File.Access = .direct) {
    self.usesIOUring = usesIOUring
    self.access = access
  }

  mutating func file(_ name: String, in files: DataFiles) throws(SystemError) -> OpenLogFile {
    if let cached, cached.name == name { return cached.file }
    let file = OpenLogFile(try files.open(name, for: access))
    if usesIOUring { try file.file.lock(.shared) }
    let inode = try file.file.identity().inode
    files.openSegment.withLock { $0 = (name, inode) }
    cached = (name, file)
    return file
  }
}

/// A log writer that submits concurrent direct writes through io_uring, without a worker thread.
final class RingWriter: LogWriter {
  /// A write that has been submitted to the kernel.
  private struct InFlightWrite {
    let buffer: DiskBuffer
    let file: OpenLogFile
    let offset: Int
    var progress: WriteProgress
  }

  private let files: DataFiles
  private let ring: IOUring
  private var openFiles = OpenFiles(forRing: true)
  private var inFlight: [UInt64: InFlightWrite] = [:]
  private var failedWrites: [DiskCompletion] = []
  private let completions: DiskCompletionQueue

  init(files: DataFiles, completions: DiskCompletionQueue) throws(SystemError) {
    self.files = files
    self.completions = completions
    ring = try IOUring(signaling: completions.signal)
  }

  /// Waits for in-flight writes, because the kernel may still be reading their buffers.
  ///
  /// Only the submitting thread can reap completions. On any other thread, the buffers are
  /// deliberately leaked: freeing them could write arbitrary data to the log.
  deinit {
    while !inFlight.isEmpty, let (number, _) = ring.reap(blocking: true) {
      inFlight[number] = nil
    }
    for write in inFlight.values {
      // SAFETY: The retain is deliberately unbalanced, so the buffer is never freed.
      _ = unsafe Unmanaged.passRetained(write.buffer)
    }
  }

  func write(_ buffer: DiskBuffer, to name: String, at offset: Int, number: UInt64) -> Bool {
    do throws(SystemError) {
      let file = try openFiles.file(name, in: files)
      let progress = WriteProgress(byteCount: buffer.byteCount)
      inFlight[number] = InFlightWrite(
        buffer: buffer,
        file: file,
        offset: offset,
        progress: progress
      )
      try start(number)
    } catch {
      if inFlight[number] == nil, DiskError("open", name, error).isOutOfDescriptors { return false }
      fail(number, error)
    }
    return true
  }

  private func start(_ number: UInt64) throws(SystemError) {
    guard let write = inFlight[number] else { return }
    // SAFETY: `inFlight` retains the buffer until the kernel completes the write.
    try unsafe ring.write(
      UnsafeRawBufferPointer(rebasing: write.buffer.unsafeBytes[write.progress.bytesWritten...]),
      to: write.file.file,
      at: write.offset + write.progress.bytesWritten,
      id: number
    )
  }

  private func fail(_ number: UInt64, _ error: SystemError) {
    let name = inFlight.removeValue(forKey: number)?.file.file.name ?? "the log"
    failedWrites.append(DiskCompletion(id: number, error: DiskError("write", name, error)))
    completions.signal.raise()
  }

  func takeCompletions() -> [DiskCompletion] {
    var completed: [DiskCompletion] = []
    while let (number, result) = ring.reap() {
      guard var write = inFlight[number] else { continue }
      do throws(SystemError) {
        try write.progress.record(Int(result))
        inFlight[number] = write
        if !write.progress.isComplete {
          try start(number)
        } else {
          inFlight[number] = nil
          completed.append(DiskCompletion(id: number, error: nil))
        }
      } catch {
        fail(number, error)
      }
    }
    defer { failedWrites.removeAll() }
    return completed + failedWrites
  }

  func releaseBuffer(_ number: UInt64) {}
}

extension RingWriter {
  /// Returns the reason io_uring is unavailable, or `nil` if a test write succeeds.
  static func unavailabilityReason(in files: DataFiles) -> String? {
    defer { try? files.perform(.remove(probeFileName)) }
    do throws(DiskError) {
      try files.perform(.fill(probeFileName, byteCount: DiskBuffer.alignment))
    } catch {
      return "\(error)"
    }
    do throws(SystemError) {
      let ring = try IOUring(signaling: try Signal())
      var openFiles = OpenFiles(forRing: true)
      let file = try openFiles.file(probeFileName, in: files)
      let buffer = DiskBuffer(capacity: DiskBuffer.alignment)
      buffer.reset(byteCount: DiskBuffer.alignment)
      // SAFETY: The buffer stays alive until the completion is reaped below.
      try unsafe ring.write(buffer.unsafeBytes, to: file.file, at: 0, id: 1)
      let result = ring.reap(blocking: true)?.result ?? 0
      guard Int(result) == buffer.byteCount else {
        throw SystemError("io_uring write", errno: result < 0 ? -result : SystemError.ioErrorCode)
      }
      return nil
    } catch {
      return "\(error)"
    }
  }
}

/// A log writer that writes and syncs on a dedicated thread.
final class ThreadWriter: LogWriter {
  private let files: DataFiles
  private let completions: DiskCompletionQueue
  private let worker: Worker
  private var openFiles: OpenFiles
  /// The buffers of the writes submitted to the worker thread.
  private var inFlight: [UInt64: DiskBuffer] = [:]

  init(files: DataFiles, completions: DiskCompletionQueue) throws(SystemError) {
    self.files = files
    self.completions = completions
    worker = try Worker(named: "journal-log")
    openFiles = OpenFiles(forRing: false, access: Self.preferredAccess(in: files))
  }

  /// Selects direct I/O if a test write succeeds, and otherwise buffered I/O, which always works.
  ///
  /// Some FUSE file systems accept `O_DIRECT`, and then reject each write.
  private static func preferredAccess(in files: DataFiles) -> File.Access {
    defer { try? files.perform(.remove(probeFileName)) }
    let buffer = DiskBuffer(capacity: DiskBuffer.alignment)
    buffer.reset(byteCount: DiskBuffer.alignment)
    defer { withExtendedLifetime(buffer) {} }
    do throws(SystemError) {
      _ = try files.open(probeFileName, for: .creating)
      // SAFETY: The buffer outlives the call.
      try unsafe files.open(probeFileName, for: .direct).write(buffer.unsafeBytes, at: 0)
      return .direct
    } catch {
      return .writing
    }
  }

  func write(_ buffer: DiskBuffer, to name: String, at offset: Int, number: UInt64) -> Bool {
    let completions = completions
    do throws(SystemError) {
      let file = try openFiles.file(name, in: files)
      inFlight[number] = buffer
      // SAFETY: `inFlight` retains the buffer, and its owner doesn't modify it until the completion
      // is delivered.
      let shared = unsafe SharedBytes(buffer.unsafeBytes)
      worker.queue.perform {
        let error = ThreadWriter.write(shared, to: file, at: offset)
        completions.add(DiskCompletion(id: number, error: error))
      }
    } catch {
      let error = DiskError("open", name, error)
      if error.isOutOfDescriptors { return false }
      completions.add(DiskCompletion(id: number, error: error))
    }
    return true
  }

  private static func write(
    _ shared: SharedBytes,
    to logFile: OpenLogFile,
    at offset: Int
  ) -> DiskError? {
    do throws(SystemError) {
      // SAFETY: The caller keeps the bytes alive until this write completes.
      try unsafe logFile.file.write(shared.bytes, at: offset)
      try logFile.file.sync()
      return nil
    } catch {
      return DiskError("write", logFile.file.name, error)
    }
  }

  func takeCompletions() -> [DiskCompletion] { [] }

  func releaseBuffer(_ number: UInt64) { inFlight[number] = nil }
}

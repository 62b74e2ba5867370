/// The directory that a ``Journal`` stores its files in, backed by a real or simulated disk.
///
/// While the journal is opening, operations are synchronous and may throw. Afterward they are
/// asynchronous: the caller submits work with an ID and collects the completion later. Log writes
/// use ``write(_:to:at:id:)``. All other work runs as background jobs, each of which performs its
/// operations in order and stops at the first failure. Separate submissions can complete in any
/// order.
///
/// A disk must be used from a single thread. Creating one locks the directory against other
/// processes.
package protocol Disk: ReadableFiles, AnyObject {
  /// Returns the names of all files in sorted order.
  func list() throws(DiskError) -> [String]

  /// Returns the size of a file in bytes.
  func byteCount(of name: String) throws(DiskError) -> Int

  /// Returns the identity that distinguishes a file from its copies.
  func identity(of name: String) throws(DiskError) -> FileIdentity

  /// Returns the size and free space of the file system, or `nil` if they are unknown.
  ///
  /// This is cheap enough to call after every background job.
  func space() -> DiskSpace?

  /// The preferred maximum number of in-flight log writes.
  var maxConcurrentWrites: Int { get }

  /// Blocks until all writes that a previous process issued to these files have finished.
  ///
  /// The kernel can complete a process's log writes long after the process was killed. Accessing
  /// the files before then could lose acknowledged data, so ``Journal`` calls this method first.
  func waitForEarlierWrites(to names: [String]) throws(DiskError)

  /// Hints that the entire file will be read soon.
  func prefetch(_ name: String)

  /// Performs an operation synchronously.
  func perform(_ operation: DiskOperation) throws(DiskError)

  /// Submits a background job whose operations run in order, interleaved with other jobs.
  func submit(_ work: any DiskWork, id: UInt64)

  /// Starts a write to an existing file that is durable on completion.
  ///
  /// The offset and length must be multiples of the journal's block size, and the write must not
  /// extend the file. The buffer must not change until the caller has taken the completion.
  func write(_ buffer: DiskBuffer, to name: String, at offset: Int, id: UInt64)

  /// Removes and returns the completions since the last call, in completion order.
  func takeCompletions() -> [DiskCompletion]
}

extension Disk {
  package var maxConcurrentWrites: Int { 2 }

  package func space() -> DiskSpace? { nil }

  package func prefetch(_ name: String) {}

  package func status(of name: String) throws(DiskError) -> FileStatus {
    FileStatus(byteCount: try byteCount(of: name), identity: try identity(of: name))
  }

  /// Performs operations synchronously and in order.
  package func perform(_ operations: [DiskOperation]) throws(DiskError) {
    for operation in operations { try perform(operation) }
  }
}

/// The size and free space of a file system.
package struct DiskSpace: Equatable, Sendable {
  package let totalByteCount: Int
  package let freeByteCount: Int

  package init(totalByteCount: Int, freeByteCount: Int) {
    self.totalByteCount = totalByteCount
    self.freeByteCount = freeByteCount
  }
}

/// Read-only access to a set of files.
package protocol ReadableFiles {
  /// Reads `byteCount` bytes at `offset`, or fewer at the end of the file.
  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8]

  /// Reads from the device, without using or filling the page cache.
  func readUncached(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8]

  /// Returns the size and identity of a file.
  func status(of name: String) throws(DiskError) -> FileStatus
}

extension ReadableFiles {
  /// Defaults to an ordinary read, for files that have no cache.
  package func readUncached(
    _ name: String,
    at offset: Int,
    byteCount: Int
  ) throws(DiskError) -> [UInt8] {
    try read(name, at: offset, byteCount: byteCount)
  }
}

/// The size and identity of a file.
package struct FileStatus: Sendable {
  package let byteCount: Int
  /// The file's identity, or `nil` if the file isn't in a data directory.
  package let identity: FileIdentity?
  /// Whether the file was replaced while the log writer had it open.
  ///
  /// Log writes then go to the old file, so the file that now has this name doesn't receive them.
  package let missesWrites: Bool

  package init(byteCount: Int, identity: FileIdentity?, missesWrites: Bool = false) {
    self.byteCount = byteCount
    self.identity = identity
    self.missesWrites = missesWrites
  }
}

/// A background job that generates disk operations lazily on the thread that performs them.
package protocol DiskWork: Sendable {
  /// Returns the next operation, or `nil` if the job has finished.
  ///
  /// Reads from `files` reflect all of the job's previous operations.
  mutating func next(reading files: any ReadableFiles) -> DiskOperation?

  /// Whether the job's individual operations are slow.
  ///
  /// Jobs that log writes depend on must not be queued behind a slow job.
  var isLongRunning: Bool { get }

  /// Releases the job's resources after it finishes or fails.
  ///
  /// This keeps large deallocations off the thread that takes the completion.
  mutating func releaseResources()
}

extension DiskWork {
  package var isLongRunning: Bool { false }

  package mutating func releaseResources() {}
}

/// A job that performs a fixed list of operations.
package struct OperationList: DiskWork {
  private var operations: ArraySlice<DiskOperation>
  package let isLongRunning: Bool

  package init(_ operations: [DiskOperation], isLongRunning: Bool = false) {
    self.operations = operations[...]
    self.isLongRunning = isLongRunning
  }

  package mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    operations.popFirst()
  }
}

/// A single file system operation.
package enum DiskOperation: Equatable, Sendable {
  /// Creates or resizes the file and fills it with zeros, so later writes don't change metadata.
  case fill(String, byteCount: Int)
  /// Creates or resizes the file and allocates its space without writing to it.
  case allocate(String, byteCount: Int)
  /// Writes bytes, creating or extending the file if necessary.
  case write(String, offset: Int, bytes: [UInt8])
  /// Makes the file's contents and size durable.
  case sync(String)
  /// Renames a file, replacing the destination if it exists.
  case rename(String, to: String)
  /// Removes a file if it exists.
  case remove(String)
  /// Fsyncs the directory, making earlier creations, renames, and removals durable.
  case syncDirectory
  /// Reads `byteCount` bytes at `offset` back from the device and verifies their checksum.
  case verify(String, offset: Int, byteCount: Int, checksum: UInt32)
  /// Yields to other jobs without changing any files.
  case pause
}

/// The result of a submitted job or log write.
package struct DiskCompletion: Sendable {
  package let id: UInt64
  /// The job in its final state, or `nil` for a log write.
  package let work: (any DiskWork)?
  /// The error, or `nil` on success.
  ///
  /// After an error, the on-disk state is unknown.
  package let error: DiskError?

  package init(id: UInt64, work: (any DiskWork)? = nil, error: DiskError?) {
    self.id = id
    self.work = work
    self.error = error
  }
}

// This module can't import the C library. These values are the same on Linux and macOS.
private let ENOMEM: Int32 = 12
private let ENFILE: Int32 = 23
private let EMFILE: Int32 = 24

/// An error from a file operation.
package struct DiskError: Error, Equatable, Sendable {
  /// The category of the error.
  package enum Reason: Equatable, Sendable {
    case noSpace
    case notFound
    case readOnly
    case permissionDenied
    case locked
    /// Writes from a terminated process are still in flight.
    case writesInFlight
    case checksumMismatch
    case failed
  }

  package let operation: String
  package let file: String
  package let reason: Reason
  /// The `errno` value, or 0 if there is none.
  package let code: Int32

  package init(operation: String, file: String, reason: Reason, code: Int32) {
    self.operation = operation
    self.file = file
    self.reason = reason
    self.code = code
  }

  /// Whether the system or the process ran out of file descriptors.
  package var isOutOfDescriptors: Bool { code == ENFILE || code == EMFILE }

  /// Whether the process ran out of memory or file descriptors, so that a retry may succeed.
  package var isResourceShortage: Bool { isOutOfDescriptors || code == ENOMEM }
}

extension DiskError: CustomStringConvertible {
  package var description: String {
    let detail =
      switch reason {
      case .noSpace: "no space left on device; free up space or use a larger disk"
      case .notFound: "no such file or directory"
      case .readOnly: "read-only file system; check for disk errors and remount it read-write"
      case .permissionDenied: "permission denied; the server's user must own the directory"
      case .locked: "locked by another process; each server needs its own data directory"
      case .writesInFlight:
        """
        timed out waiting for a previous process's writes to complete; \
        check whether the disk is stalled, then restart
        """
      case .checksumMismatch: "data read back differs from data written; the disk may be failing"
      case .failed: "system error"
      }
    return "cannot \(operation) \(file): \(detail)" + (code == 0 ? "" : " (errno \(code))")
  }
}

import RoostPlatform
import Synchronization

/// The audit log, stored in the data directory as one JSON object per line.
///
/// A dedicated thread writes the file so that a slow disk doesn't delay requests. Pending lines are
/// flushed when the node shuts down.
struct AuditLog {
  /// The maximum number of bytes queued for writing.
  ///
  /// New lines are dropped while the queue exceeds this limit.
  private static let maxPendingBytes = 16 << 20

  private let file: AuditFile
  private let worker: Worker
  /// The lines buffered during the current event loop turn.
  private var lines: [UInt8] = []

  init(
    in dataDirectory: String,
    log: (@Sendable (LogLevel, String) -> Void)?
  ) throws(SystemError) {
    file = AuditFile(in: try Directory(at: dataDirectory), log: log)
    worker = try Worker(named: "audit", drainsOnShutdown: true)
  }

  /// Buffers an audit record with the current timestamp.
  ///
  /// - Parameters:
  ///   - fields: The encoded fields of a JSON object, without the enclosing braces.
  ///   - address: The client's address, if known.
  mutating func add(_ fields: [UInt8], from address: String?) {
    let (seconds, milliseconds) = SystemClock.wallClock()
    let time = CalendarTime(second: UInt64(seconds)).description.dropLast()
    lines += "{\"time\":\"\(time).\(String(1000 + milliseconds).dropFirst())Z\",".utf8
    if let address { lines += "\"from\":\"\(address)\",".utf8 }
    lines += fields
    lines += "}\n".utf8
  }

  /// Submits the buffered lines to the writer thread.
  mutating func flush() {
    guard !lines.isEmpty else { return }
    let (file, batch) = (file, lines)
    lines = []
    guard file.pendingByteCount.load(ordering: .relaxed) <= Self.maxPendingBytes else {
      return worker.queue.perform { file.recordDrop() }
    }
    file.pendingByteCount.add(batch.count, ordering: .relaxed)
    worker.queue.perform { file.append(batch) }
  }
}

/// The audit log file, which is rotated when it exceeds its size limit.
///
/// Only the most recently rotated file is kept.
final class AuditFile: Sendable {
  private struct State: ~Copyable {
    var file: File?
    var byteCount = 0
    /// Whether a failure has been logged since the last successful write.
    var hasFailed = false
  }

  static let byteLimit = 64 << 20
  private static let name = "audit.jsonl"
  private static let rotatedName = "audit.1.jsonl"

  let pendingByteCount = Atomic(0)
  private let directory: Directory
  private let log: (@Sendable (LogLevel, String) -> Void)?
  private let state = Mutex(State())

  init(in directory: consuming Directory, log: (@Sendable (LogLevel, String) -> Void)?) {
    self.directory = directory
    self.log = log
  }

  func append(_ lines: [UInt8]) {
    state.withLock { state in
      do throws(SystemError) {
        // Reopen first, because `byteCount` may describe a file that has already been rotated.
        if state.file == nil { try open(&state) }
        if state.byteCount > Self.byteLimit {
          state.file = nil
          try directory.rename(Self.name, to: Self.rotatedName)
          try open(&state)
        }
        try state.file?.write(lines, at: state.byteCount)
        state.byteCount += lines.count
        state.hasFailed = false
      } catch {
        reportFailure(&state, reason: "\(error)")
        state.file = nil
      }
    }
    pendingByteCount.subtract(lines.count, ordering: .relaxed)
  }

  /// Reports that lines were dropped because the disk couldn't keep up.
  func recordDrop() {
    state.withLock {
      reportFailure(&$0, reason: "records were dropped because the disk is too slow")
    }
  }

  private func open(_ state: inout State) throws(SystemError) {
    let opened = try directory.open(Self.name, for: .creating)
    state.byteCount = try opened.byteCount()
    state.file = consume opened
  }

  private func reportFailure(_ state: inout State, reason: String) {
    if !state.hasFailed { log?(.error, "cannot write the audit log: \(reason)") }
    state.hasFailed = true
  }
}

import RoostPlatform
import RoostStore
import Synchronization

/// One file of the audit log, which is rotated when it exceeds its size limit.
///
/// Only the most recently rotated file is kept.
final class AuditFile: Sendable {
  private struct State: ~Copyable {
    var file: File?
    var byteCount = 0
    /// The reason why lines were lost since the last successful write, or `nil` if none were.
    var failure: String?
    /// The number of bytes appended since the disk became almost full.
    var bytesOnFullDisk = 0
  }

  static let newline = UInt8(ascii: "\n")

  let pendingByteCount = Atomic(0)
  private let name: String
  private let rotatedName: String
  private let byteLimit: Int
  private let directory: Directory
  private let log: (@Sendable (RoostLogLevel, String) -> Void)?
  private let state = Mutex(State())

  init(
    _ stem: String,
    _ byteLimit: Int,
    in directory: consuming Directory,
    log: (@Sendable (RoostLogLevel, String) -> Void)?
  ) {
    name = stem + ".jsonl"
    rotatedName = stem + ".1.jsonl"
    self.byteLimit = byteLimit
    self.directory = directory
    self.log = log
  }

  /// Appends complete lines, preceded by a note if earlier lines were lost.
  func append(_ lines: [UInt8]) {
    let isDiskFull = directory.space().map { $0.free < min($0.total / 8, 128 << 20) } ?? false
    append(lines, isDiskFull: isDiskFull)
  }

  func append(_ lines: [UInt8], isDiskFull: Bool) {
    state.withLock { state in
      // The free space may be the journal's released reserve, so use only a small part of it.
      state.bytesOnFullDisk = isDiskFull ? state.bytesOnFullDisk + lines.count : 0
      guard state.bytesOnFullDisk <= byteLimit / 8 else {
        return reportFailure(&state, reason: "records were dropped because the disk is almost full")
      }
      do throws(SystemError) {
        if !WholeFile.exists("\(directory.path)/\(name)") { state.file = nil }
        // Reopen first, because `byteCount` may describe a file that has already been rotated.
        if state.file == nil { try open(&state) }
        if state.byteCount > byteLimit {
          try state.file?.sync()
          state.file = nil
          try directory.rename(name, to: rotatedName)
          try open(&state)
        }
        let note = state.failure.map {
          AuditLog.line(AuditRecord("audit.recordsLost", [[UInt8]($0.utf8)]))
        }
        let bytes = note.map { $0 + lines } ?? lines
        try state.file?.write(bytes, at: state.byteCount)
        state.byteCount += bytes.count
        state.failure = nil
      } catch {
        reportFailure(&state, reason: "\(error)")
        state.file = nil
      }
    }
  }

  func sync() {
    state.withLock { state in
      do throws(SystemError) {
        try state.file?.sync()
      } catch {
        reportFailure(&state, reason: "\(error)")
      }
    }
  }

  /// Reports that lines were dropped because the disk couldn't keep up.
  func recordDrop() {
    state.withLock {
      reportFailure(&$0, reason: "records were dropped because the disk is too slow")
    }
  }

  /// Returns the last complete line without its newline, or `nil` if there is none.
  func lastLine() throws(SystemError) -> [UInt8]? {
    if let line = try lastLine(of: name) { return line.bytes }
    return try lastLine(of: rotatedName)?.bytes
  }

  /// Returns a file's last complete line and the offset after its newline.
  private func lastLine(of name: String) throws(SystemError) -> (bytes: [UInt8], end: Int)? {
    do throws(SystemError) {
      let file = try directory.open(name, for: .reading)
      let byteCount = try file.byteCount()
      var start = byteCount
      while start > 0 {
        start = max(0, start - max(4096, byteCount - start))
        let tail = try file.read(at: start, byteCount: byteCount - start)
        guard let end = tail.lastIndex(of: Self.newline) else { continue }
        let previous = tail[..<end].lastIndex(of: Self.newline)
        guard previous != nil || start == 0 else { continue }
        return (Array(tail[(previous.map { $0 + 1 } ?? 0)..<end]), start + end + 1)
      }
      return nil
    } catch {
      guard error.isMissing else { throw error }
      return nil
    }
  }

  /// Opens the file and removes any partial line that a crash or failed write left at its end.
  private func open(_ state: inout State) throws(SystemError) {
    let opened = try directory.open(name, for: .creating)
    state.byteCount = (try lastLine(of: name))?.end ?? 0
    try opened.resize(to: state.byteCount)
    state.file = consume opened
  }

  private func reportFailure(_ state: inout State, reason: String) {
    guard state.failure == nil else { return }
    log?(.error, "cannot write \(name): \(reason)")
    state.failure = reason
  }
}

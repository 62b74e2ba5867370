import RoostPlatform
import Synchronization

/// Who did what, in a file of its own beside the data: one JSON object a line.
///
/// A thread of its own writes the file, so that a slow disk holds up no request. A node that stops writes all lines first.
struct AuditTrail {
  /// How much may wait for the disk; lines beyond that are missing in the file.
  private static let maxPendingBytes = 16 << 20

  private let file: AuditFile
  private let worker: Worker
  /// Lines of this turn.
  private var lines: [UInt8] = []

  init(
    in dataDirectory: String,
    log: (@Sendable (LogLevel, String) -> Void)?
  ) throws(SystemError) {
    file = AuditFile(in: try Directory(at: dataDirectory), log: log)
    worker = try Worker(named: "audit", finishing: true)
  }

  /// Adds a line.
  ///
  /// - Parameters:
  ///   - members: Members of a JSON object.
  ///   - address: From where it was asked for, if that is known.
  mutating func add(_ members: [UInt8], from address: String?) {
    let (seconds, milliseconds) = SystemClock.wallClock()
    let time = CalendarTime(second: UInt64(seconds)).description.dropLast()
    lines += "{\"time\":\"\(time).\(String(1000 + milliseconds).dropFirst())Z\",".utf8
    if let address { lines += "\"from\":\"\(address)\",".utf8 }
    lines += members
    lines += "}\n".utf8
  }

  /// Hands over the lines of this turn.
  mutating func flush() {
    guard !lines.isEmpty else { return }
    let (file, turn) = (file, lines)
    lines = []
    guard file.waitingByteCount.load(ordering: .relaxed) <= Self.maxPendingBytes else {
      return worker.queue.perform { file.recordDrop() }
    }
    file.waitingByteCount.add(turn.count, ordering: .relaxed)
    worker.queue.perform { file.append(turn) }
  }
}

/// The file of an audit trail.
///
/// It is bounded: a full one takes the place of the one before it.
private final class AuditFile: Sendable {
  private struct State: ~Copyable {
    var file: File?
    var byteCount = 0
    /// What can't be written is told once.
    var hasFailed = false
  }

  private static let byteLimit = 64 << 20
  private static let name = "audit.jsonl"
  private static let rotatedName = "audit.1.jsonl"

  let waitingByteCount = Atomic(0)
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
        if state.byteCount > Self.byteLimit {
          state.file = nil
          try directory.rename(Self.name, to: Self.rotatedName)
        }
        if state.file == nil {
          let opened = try directory.open(Self.name, for: .creating)
          state.byteCount = try opened.byteCount()
          state.file = consume opened
        }
        try state.file?.write(lines, at: state.byteCount)
        state.byteCount += lines.count
        state.hasFailed = false
      } catch {
        fail(&state, because: "\(error)")
        state.file = nil
      }
    }
    waitingByteCount.subtract(lines.count, ordering: .relaxed)
  }

  /// Lines came faster than the disk took them.
  func recordDrop() {
    state.withLock { fail(&$0, because: "the disk is too slow, and lines are missing") }
  }

  private func fail(_ state: inout State, because reason: String) {
    if !state.hasFailed { log?(.error, "the audit trail can't be written: \(reason)") }
    state.hasFailed = true
  }
}

import RoostBase
import RoostPlatform
import RoostStore
import Synchronization

/// The audit log, stored in the data directory as one JSON object per line.
///
/// Changes, access by clients, and rejections go to separate files, so that a client that can't
/// make changes can't rotate them out. A dedicated thread writes the files so that a slow disk
/// doesn't delay requests. Pending lines are flushed when the node shuts down.
///
/// A restarted node applies the entries after its snapshot again. Each change is identified by its
/// log index and its position among that entry's changes, so the log skips the ones that it already
/// has and adds the ones that a crash lost.
final class AuditLog {
  /// The position of a change in the log.
  struct Position: Comparable {
    var index: UInt64
    var sequence: UInt64

    static func < (left: Self, right: Self) -> Bool {
      (left.index, left.sequence) < (right.index, right.sequence)
    }
  }

  /// A file and the lines buffered for it during the current event loop turn.
  private struct Stream {
    let file: AuditFile
    var lines: [UInt8] = []
  }

  /// The maximum number of bytes queued for each file.
  ///
  /// New lines are dropped while the queue exceeds this limit.
  private static let maxPendingBytes = 16 << 20

  private var changes: Stream
  private var access: Stream
  private var rejections: Stream
  private let worker: Worker
  /// The last change that the file contained at startup.
  private(set) var recoveredPosition: Position
  /// The last change passed to ``add(_:isRejection:from:)``.
  private var position = Position(index: 0, sequence: 0)

  init(
    in dataDirectory: String,
    log: (@Sendable (RoostLogLevel, String) -> Void)?
  ) throws(SystemError) {
    // Scale the limits down on disks below 4 GiB, so that all files take at most 5% of the disk.
    let diskMegabytes = min((try Directory(at: dataDirectory).space()?.total ?? .max) >> 20, 4096)
    func stream(_ name: String, byteLimit: Int) throws(SystemError) -> Stream {
      let limit = byteLimit / 4096 * diskMegabytes
      return Stream(file: AuditFile(name, limit, in: try Directory(at: dataDirectory), log: log))
    }
    changes = try stream("audit", byteLimit: 64 << 20)
    access = try stream("audit-access", byteLimit: 16 << 20)
    rejections = try stream("audit-rejected", byteLimit: 4 << 20)
    worker = try Worker(named: "audit", drainsOnShutdown: true)
    let last = try changes.file.lastLine().flatMap { try? JSON(decoding: $0) }
    recoveredPosition = Position(
      index: last?["index"]?.unsigned ?? 0,
      sequence: last?["sequence"]?.unsigned ?? 0
    )
  }

  deinit { flush() }

  /// Buffers a record with the current timestamp, unless the file already has it.
  ///
  /// Records that have a log index must be added in log order, starting at an entry boundary.
  func add(_ record: AuditRecord, isRejection: Bool = false, from address: String? = nil) {
    guard let index = record.index?.rawValue else {
      let line = Self.line(
        record,
        address.map { [JSON.Member("remoteAddress", .string($0))] } ?? []
      )
      if isRejection { rejections.lines += line } else { access.lines += line }
      return
    }
    position = Position(index: index, sequence: index == position.index ? position.sequence + 1 : 1)
    guard position > recoveredPosition else { return }
    changes.lines += Self.line(record, Self.members(of: position))
  }

  /// Records that the Raft log was replaced, so that its indexes start over.
  func restart(because action: String) {
    recoveredPosition = Position(index: 0, sequence: 0)
    changes.lines += Self.line(AuditRecord(action), Self.members(of: recoveredPosition))
  }

  /// Submits the buffered lines to the writer thread.
  func flush() {
    submit(&changes)
    submit(&access)
    submit(&rejections)
  }

  /// Writes the buffered changes on the calling thread once there are enough of them.
  ///
  /// Log replay at startup uses this method, because it could outrun the writer thread.
  func writeIfFull() {
    guard changes.lines.count > 1 << 20 else { return }
    changes.file.append(changes.lines)
    changes.lines = []
  }

  /// Makes the changes durable, which is needed once a snapshot keeps them from being replayed.
  func sync() {
    flush()
    worker.queue.perform { [file = changes.file] in file.sync() }
  }

  private func submit(_ stream: inout Stream) {
    guard !stream.lines.isEmpty else { return }
    let file = stream.file
    let batch = stream.lines
    stream.lines = []
    guard file.pendingByteCount.load(ordering: .relaxed) <= Self.maxPendingBytes else {
      return worker.queue.perform { file.recordDrop() }
    }
    file.pendingByteCount.add(batch.count, ordering: .relaxed)
    worker.queue.perform {
      file.append(batch)
      file.pendingByteCount.subtract(batch.count, ordering: .relaxed)
    }
  }

  private static func members(of position: Position) -> [JSON.Member] {
    [
      JSON.Member("index", .number(position.index)),
      JSON.Member("sequence", .number(position.sequence)),
    ]
  }

  /// Encodes a line with the current time, followed by `prefix` and the record.
  static func line(_ record: AuditRecord, _ prefix: [JSON.Member] = []) -> [UInt8] {
    let (seconds, milliseconds) = SystemClock.wallClock()
    let second = CalendarTime(second: UInt64(seconds)).description.dropLast()
    let time = JSON.Member("time", .string("\(second).\(String(1000 + milliseconds).dropFirst())Z"))
    return JSON.object([time] + prefix + record.jsonMembers).encoded() + [AuditFile.newline]
  }
}

package import RoostBase
package import RoostRaft

/// A single change to the log, as stored on disk.
///
///     offset  size  field
///     0       1     kind     1 entry, 2 truncate, 3 reset
///     1       4     length   of the body
///     5       ...   body     1: entry; 2: first removed index; 3: snapshot position
package enum LogRecord: Equatable, Sendable {
  /// Appends an entry to the log.
  case entry(LogEntry)
  /// Removes the entries at and after the given index.
  case truncate(from: LogIndex)
  /// Removes all entries and restarts the log after the given snapshot position.
  case reset(after: LogPosition)

  static let overhead = 5
  static let entryKind: UInt8 = 1
  private static let bodyLimit = LogEntry.overhead + LogEntry.payloadLimit

  /// The encoded size in bytes.
  var byteCount: Int { Self.overhead + bodyByteCount }

  private var bodyByteCount: Int {
    switch self {
    case .entry(let entry): LogEntry.overhead + entry.payload.count
    case .truncate: 8
    case .reset: 16
    }
  }

  private var kind: UInt8 {
    switch self {
    case .entry: Self.entryKind
    case .truncate: 2
    case .reset: 3
    }
  }
}

extension LogRecord: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let kind = try input.read(UInt8.self)
    let byteCount = Int(try input.read(UInt32.self))
    guard byteCount <= Self.bodyLimit else {
      throw .tooLarge(field: "record", byteCount: UInt64(byteCount), limit: Self.bodyLimit)
    }
    guard byteCount <= input.count else {
      throw .truncated(needed: byteCount, available: input.count)
    }
    let expectedRemaining = input.count - byteCount
    switch kind {
    case 1: self = .entry(try LogEntry(decoding: &input))
    case 2: self = .truncate(from: try LogIndex(decoding: &input))
    case 3: self = .reset(after: try LogPosition(decoding: &input))
    default: throw .invalid("record kind")
    }
    guard input.count == expectedRemaining else { throw .invalid("record length") }
  }

  package func encode(into output: inout [UInt8]) {
    output.append(kind)
    output.append(littleEndian: UInt32(bodyByteCount))
    switch self {
    case .entry(let entry): entry.encode(into: &output)
    case .truncate(let index): index.encode(into: &output)
    case .reset(let position): position.encode(into: &output)
    }
  }
}

import RoostBase

/// A session's unacknowledged replies, in the order they were produced.
///
/// The replies are stored in one buffer as `sequence u64, length u32, reply` records, and are
/// dropped from the front as the client acknowledges them. A replaced reply stays in the buffer
/// with sequence number 0 until it is dropped.
struct StoredReplies: Sendable {
  private static let headerByteCount = 12
  /// The capacity that the buffer may have beyond twice the ``byteCount`` that its quota counts.
  private static let spareByteCount = 256

  private var bytes: [UInt8] = []
  private var head = 0

  init() {}

  var byteCount: Int { bytes.count - head }

  /// Stores a reply for a sequence number that must not already have one.
  mutating func append(_ reply: borrowing Span<UInt8>, for sequence: UInt64) {
    let addedCount = Self.headerByteCount + reply.count
    if bytes.count + addedCount > bytes.capacity { reallocate(for: byteCount + addedCount) }
    bytes.append(littleEndian: sequence)
    bytes.append(littleEndian: UInt32(reply.count))
    bytes.append(contentsOf: reply)
  }

  /// Returns the record offset and reply length for `sequence`, or `nil` if it has no reply.
  private func find(_ sequence: UInt64) -> (offset: Int, byteCount: Int)? {
    var offset = head
    while offset < bytes.count {
      let byteCount = Int(length(at: offset))
      if sequenceNumber(at: offset) == sequence { return (offset, byteCount) }
      offset += Self.headerByteCount + byteCount
    }
    return nil
  }

  func contains(_ sequence: UInt64) -> Bool { find(sequence) != nil }

  /// Appends the reply for `sequence` to `output`, or returns `false` if there is none.
  func append(replyTo sequence: UInt64, to output: inout [UInt8]) -> Bool {
    guard let (offset, byteCount) = find(sequence) else { return false }
    let start = offset + Self.headerByteCount
    output.append(contentsOf: bytes.span.extracting(start..<(start + byteCount)))
    return true
  }

  /// Marks the reply for `sequence` as removed and returns whether it existed.
  mutating func remove(_ sequence: UInt64) -> Bool {
    guard let (offset, _) = find(sequence) else { return false }
    bytes.overwrite(at: offset, littleEndian: UInt64(0))
    return true
  }

  /// Drops leading replies whose sequence numbers are below `firstIncomplete`.
  mutating func acknowledge(below firstIncomplete: UInt64) {
    while head < bytes.count, sequenceNumber(at: head) < firstIncomplete {
      head += Self.headerByteCount + Int(length(at: head))
    }
    if bytes.capacity > 2 * byteCount + Self.spareByteCount {
      reallocate(for: byteCount)
    } else if head == bytes.count {
      bytes.removeAll(keepingCapacity: true)
      head = 0
    }
  }

  /// Moves the unacknowledged replies to a buffer with room for `count` bytes and 50% more.
  private mutating func reallocate(for count: Int) {
    var moved: [UInt8] = []
    moved.reserveCapacity(count + count / 2 + Self.spareByteCount / 2)
    moved.append(contentsOf: bytes.span.extracting(droppingFirst: head))
    bytes = moved
    head = 0
  }

  private func sequenceNumber(at offset: Int) -> UInt64 { bytes.load(at: offset) }

  private func length(at offset: Int) -> UInt32 { bytes.load(at: offset + 8) }
}

extension StoredReplies {
  /// Encodes the unacknowledged part of the buffer for a snapshot.
  func encode(into output: inout [UInt8]) {
    output.append(littleEndian: UInt32(byteCount))
    output.append(contentsOf: bytes.span.extracting(head..<bytes.count))
  }

  init(decoding input: inout Span<UInt8>, limit: Int) throws(WireError) {
    bytes = try input.readPrefixedBytes("stored replies", limit: limit)
    var offset = 0
    while offset < bytes.count {
      guard bytes.count - offset >= Self.headerByteCount else { throw .invalid("stored reply") }
      offset += Self.headerByteCount + Int(length(at: offset))
    }
    guard offset == bytes.count else { throw .invalid("stored reply") }
  }
}

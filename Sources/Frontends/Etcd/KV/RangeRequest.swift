import RoostBase
import RoostWire

/// The keys selected by a request's `key` and `range_end` fields.
enum EtcdKeys: Hashable, Sendable {
  case single([UInt8])
  case range(KeyRange)
  /// An empty range, whose end is at or before its start.
  case none

  /// Creates a key selection, treating an `end` of `[0]` as unbounded.
  init(_ key: [UInt8], end: [UInt8]) throws(EtcdError) {
    guard !key.isEmpty else { throw .emptyKey }
    guard key.count <= CommandLimits.keyByteCount, end.count <= CommandLimits.keyByteCount else {
      throw .tooLarge
    }
    if end.isEmpty {
      self = .single(key)
    } else if end == [0] {
      self = .range(KeyRange(from: key, to: nil))
    } else {
      self = key.compare(to: end) < 0 ? .range(KeyRange(from: key, to: end)) : .none
    }
  }

  /// The selection as a key range, or `nil` if it is empty.
  var range: KeyRange? {
    switch self {
    case .single(let key): KeyRange(from: key, to: key + [0])
    case .range(let range): range
    case .none: nil
    }
  }
}

extension [UInt8] {
  /// Compares bytes eight at a time, returning a negative, zero, or positive result like `memcmp`.
  func compare(to other: [UInt8]) -> Int {
    var left = span
    var right = other.span
    while left.count >= 8, right.count >= 8, let first = try? left.read(UInt64.self),
      let second = try? right.read(UInt64.self)
    {
      guard first == second else { return first.byteSwapped < second.byteSwapped ? -1 : 1 }
    }
    for index in 0..<Swift.min(left.count, right.count) where left[index] != right[index] {
      return left[index] < right[index] ? -1 : 1
    }
    return left.count - right.count
  }
}

/// A decoded etcd `RangeRequest` message.
struct RangeRequest: Sendable {
  enum SortTarget: UInt64, Sendable { case key, version, created, modified, value }

  var key: [UInt8] = []
  var end: [UInt8] = []
  var limit = 0
  var revision: Int64 = 0
  var isDescending = false
  var sortTarget = SortTarget.key
  private(set) var hasInvalidSortOption = false
  var isSerializable = false
  var keysOnly = false
  var countOnly = false
  /// The revision filters in field order: min and max mod revision, then min and max create
  /// revision.
  ///
  /// A value of 0 means unbounded.
  var revisionBounds = InlineArray<4, Int64>(repeating: 0)

  init() {}

  init(decoding input: inout Span<UInt8>) throws(WireError) {
    while let (fieldNumber, wireType) = try input.readTag() {
      switch fieldNumber {
      case 1: key = try input.readFieldBytes(wireType)
      case 2: end = try input.readFieldBytes(wireType)
      case 3:
        // Clamp the limit to prevent overflow in later arithmetic. No response has this many keys.
        limit = Int(min(max(try input.readSigned(wireType), 0), Int64(UInt32.max)))
      case 4: revision = try input.readSigned(wireType)
      case 5:
        let order = try input.readUnsigned(wireType)
        if order <= 2 { isDescending = order == 2 } else { hasInvalidSortOption = true }
      case 6:
        let parsedTarget = SortTarget(rawValue: try input.readUnsigned(wireType))
        if let parsedTarget { sortTarget = parsedTarget } else { hasInvalidSortOption = true }
      case 7: isSerializable = try input.readUnsigned(wireType) != 0
      case 8: keysOnly = try input.readUnsigned(wireType) != 0
      case 9: countOnly = try input.readUnsigned(wireType) != 0
      case 10...13: revisionBounds[fieldNumber - 10] = try input.readSigned(wireType)
      default: try input.skip(wireType)
      }
    }
  }

  var keys: EtcdKeys { get throws(EtcdError) { try EtcdKeys(key, end: end) } }

  var hasRevisionBounds: Bool { revisionBounds.indices.contains { revisionBounds[$0] != 0 } }

  /// Whether the response is exactly the result of a native get.
  var isGet: Bool { end.isEmpty && !countOnly && !hasRevisionBounds && !hasInvalidSortOption }

  /// The native revision filter, or `nil` if the request sets no revision bounds.
  var filter: RangeQuery.Filter? {
    guard revisionBounds.indices.contains(where: { revisionBounds[$0] > 0 }) else { return nil }
    func revisionRange(_ lowest: Int64, _ highest: Int64) -> ClosedRange<Revision> {
      let lowest = Revision(UInt64(clamping: lowest))
      let highest = Revision(highest <= 0 ? .max : UInt64(highest))
      return lowest...max(lowest, highest)
    }
    return RangeQuery.Filter(
      modified: revisionRange(revisionBounds[0], revisionBounds[1]),
      created: revisionRange(revisionBounds[2], revisionBounds[3])
    )
  }

  /// Whether the filter matches nothing because a maximum is negative or below its minimum.
  var hasEmptyFilter: Bool {
    revisionBounds[1] != 0 && revisionBounds[1] < max(revisionBounds[0], 0)
      || revisionBounds[3] != 0 && revisionBounds[3] < max(revisionBounds[2], 0)
  }
}

extension Span<UInt8> {
  mutating func readSigned(_ wireType: ProtobufWireType) throws(WireError) -> Int64 {
    Int64(bitPattern: try readUnsigned(wireType))
  }

  /// Reads a nested message using `decode`, which must bound its work if `maxFieldCount` is `nil`.
  mutating func readMessage<Message>(
    _ wireType: ProtobufWireType,
    maxFieldCount: Int? = ProtobufSize.maxFieldCount,
    _ decode: (inout Span<UInt8>) throws(WireError) -> Message
  ) throws(WireError) -> Message {
    guard wireType == .bytes else { throw .invalid("protobuf wire type") }
    let length = try readLength()
    var nested = extracting(first: length)
    if let maxFieldCount { try nested.checkFieldCount(limit: maxFieldCount) }
    let message = try decode(&nested)
    self = extracting(droppingFirst: length)
    return message
  }
}

extension EtcdError {
  /// Decodes a request message, converting any `WireError` to an `EtcdError`.
  static func decoding<Message>(
    _ message: borrowing Span<UInt8>,
    _ decode: (inout Span<UInt8>) throws(WireError) -> Message
  ) throws(EtcdError) -> Message {
    var input = message.extracting(...)
    do throws(WireError) {
      try input.checkFieldCount(limit: ProtobufSize.maxFieldCount)
      return try decode(&input)
    } catch {
      throw EtcdError(error)
    }
  }
}

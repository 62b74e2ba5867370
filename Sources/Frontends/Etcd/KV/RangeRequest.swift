import RoostBase
import RoostWire

/// Which keys a request means: etcd says it by a key and the end of a range.
enum EtcdKeys: Hashable, Sendable {
  case one([UInt8])
  case range(KeyRange)
  /// The range ends before it begins.
  case none

  /// An `end` of one zero byte stands for the end of all keys.
  init(_ key: [UInt8], end: [UInt8]) throws(EtcdError) {
    guard !key.isEmpty else { throw .noKey }
    guard key.count <= CommandLimits.keyByteCount, end.count <= CommandLimits.keyByteCount else {
      throw .tooLarge
    }
    if end.isEmpty {
      self = .one(key)
    } else if end == [0] {
      self = .range(KeyRange(from: key, to: nil))
    } else {
      self = key.lexicographicallyPrecedes(end) ? .range(KeyRange(from: key, to: end)) : .none
    }
  }

  /// The same as a range, whatever it is.
  var range: KeyRange? {
    switch self {
    case .one(let key): KeyRange(from: key, to: key + [0])
    case .range(let range): range
    case .none: nil
    }
  }

  func contains(_ key: [UInt8]) -> Bool {
    guard let range else { return false }
    let isBehindStart = !key.lexicographicallyPrecedes(range.start)
    return isBehindStart && range.end.map { key.lexicographicallyPrecedes($0) } ?? true
  }
}

/// A `RangeRequest`.
struct RangeRequest: Sendable {
  enum Target: UInt64, Sendable { case key, version, created, modified, value }

  var key: [UInt8] = []
  var end: [UInt8] = []
  var limit = 0
  var revision: Int64 = 0
  var isDescending = false
  var target = Target.key
  private(set) var hasInvalidSortOption = false
  var isSerializable = false
  var keysOnly = false
  var countOnly = false
  /// Lowest and highest revision of modification, then of creation; 0: whatever it is.
  var bounds: SIMD4<Int64> = .zero

  init() {}

  init(decoding input: inout Span<UInt8>) throws(WireError) {
    while let (number, wire) = try input.readField() {
      switch number {
      case 1: key = try input.readFieldBytes(wire)
      case 2: end = try input.readFieldBytes(wire)
      case 3:
        // No answer has so many keys, and sums with it can't overflow.
        limit = Int(min(max(try input.readSigned(wire), 0), Int64(UInt32.max)))
      case 4: revision = try input.readSigned(wire)
      case 5:
        let order = try input.readNumber(wire)
        if order <= 2 { isDescending = order == 2 } else { hasInvalidSortOption = true }
      case 6:
        let known = Target(rawValue: try input.readNumber(wire))
        if let known { target = known } else { hasInvalidSortOption = true }
      case 7: isSerializable = try input.readNumber(wire) != 0
      case 8: keysOnly = try input.readNumber(wire) != 0
      case 9: countOnly = try input.readNumber(wire) != 0
      case 10...13: bounds[number - 10] = try input.readSigned(wire)
      default: try input.skip(wire)
      }
    }
  }

  var keys: EtcdKeys { get throws(EtcdError) { try EtcdKeys(key, end: end) } }

  /// Which revisions of keys are wanted, if not all.
  var filter: RangeQuery.Filter? {
    guard any(bounds .> 0) else { return nil }
    func bound(_ lowest: Int64, _ highest: Int64) -> ClosedRange<Revision> {
      let lowest = Revision(lowest <= 0 ? 0 : UInt64(lowest - 1))
      let highest = Revision(highest <= 0 ? .max : UInt64(highest - 1))
      return lowest...max(lowest, highest)
    }
    return RangeQuery.Filter(
      modified: bound(bounds[0], bounds[1]),
      created: bound(bounds[2], bounds[3])
    )
  }

  /// Whether the highest revision that is wanted lies below the lowest.
  var hasEmptyFilter: Bool {
    bounds[1] > 0 && bounds[1] < bounds[0] || bounds[3] > 0 && bounds[3] < bounds[2]
  }

  /// Whether `left` comes before `right` in the answer.
  func ordersBefore(_ left: KeyValue, _ right: KeyValue) -> Bool {
    switch target {
    case .key: left.key.lexicographicallyPrecedes(right.key)
    case .version: left.version < right.version
    case .created: left.created < right.created
    case .modified: left.modified < right.modified
    case .value: left.value.lexicographicallyPrecedes(right.value)
    }
  }
}

extension Span<UInt8> {
  mutating func readSigned(_ wire: ProtobufWire) throws(WireError) -> Int64 {
    Int64(bitPattern: try readNumber(wire))
  }

  /// Takes a message within this one.
  mutating func readMessage<Message>(
    _ wire: ProtobufWire,
    _ decode: (inout Span<UInt8>) throws(WireError) -> Message
  ) throws(WireError) -> Message {
    guard wire == .bytes else { throw .invalid("kind of a field") }
    let length = try readLength()
    var part = extracting(first: length)
    let message = try decode(&part)
    self = extracting(droppingFirst: length)
    return message
  }
}

extension EtcdError {
  /// Reads a whole message of a client.
  static func reading<Message>(
    _ message: borrowing Span<UInt8>,
    _ decode: (inout Span<UInt8>) throws(WireError) -> Message
  ) throws(EtcdError) -> Message {
    var input = message.extracting(...)
    do throws(WireError) {
      return try decode(&input)
    } catch {
      throw EtcdError(error)
    }
  }
}

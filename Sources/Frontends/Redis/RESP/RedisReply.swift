/// A command's reply, which can be encoded as RESP2 or RESP3.
enum RedisReply: Sendable {
  enum AggregateKind: Sendable {
    case array
    /// A map, stored as alternating keys and values.
    case map
    case set
    /// A pub/sub message or subscription confirmation.
    case push
    /// Multiple top-level replies to one command, such as SUBSCRIBE with several channels.
    case multiple
  }

  case status(String)
  case failure(RedisError)
  case integer(Int64)
  /// A bulk string, which shares its storage with the value that it came from.
  case bytes(ArraySlice<UInt8>)
  /// A formatted floating-point number, which RESP2 encodes as a bulk string.
  case double(ArraySlice<UInt8>)
  case null
  /// A null array, which RESP2 encodes differently from a null bulk string.
  case nullArray
  case aggregate(AggregateKind, [RedisReply], byteCount: Int)
  /// An integer known only after the commit: `base` plus the results of the given operations.
  case deferredInteger(operations: [Int], base: Int64)

  static let ok = RedisReply.status("OK")
  /// A placeholder that writes nothing to the client.
  static let omitted = RedisReply.multiple([])
  private static let overhead = 16

  static func bulk(_ bytes: [UInt8]) -> RedisReply { .bytes(bytes[...]) }
  static func text(_ text: String) -> RedisReply { .bulk(Array(text.utf8)) }
  static func array(_ elements: [RedisReply]) -> RedisReply { RedisReply(.array, elements) }
  static func map(_ elements: [RedisReply]) -> RedisReply { RedisReply(.map, elements) }
  static func push(_ elements: [RedisReply]) -> RedisReply { RedisReply(.push, elements) }
  static func multiple(_ replies: [RedisReply]) -> RedisReply { RedisReply(.multiple, replies) }

  private init(_ kind: AggregateKind, _ elements: [RedisReply]) {
    let byteCount = elements.reduce(Self.overhead) { $0 + $1.byteCount }
    self = .aggregate(kind, elements, byteCount: byteCount)
  }

  /// The approximate encoded size.
  ///
  /// - Complexity: O(1).
  var byteCount: Int {
    switch self {
    case .status(let text): Self.overhead + text.utf8.count
    case .failure(let failure): Self.overhead + failure.message.utf8.count
    case .bytes(let bytes), .double(let bytes): Self.overhead + bytes.count
    case .integer, .null, .nullArray, .deferredInteger: Self.overhead
    case .aggregate(_, _, let byteCount): byteCount
    }
  }

  /// The approximate memory, apart from the rest of the values that the strings are slices of.
  ///
  /// - Complexity: O(*n*) in the number of elements.
  var heldByteCount: Int {
    guard case .aggregate(_, let elements, _) = self else { return 48 + byteCount }
    return elements.reduce(96) { $0 + $1.heldByteCount }
  }

  /// A copy whose strings don't keep the rest of their values allocated.
  var detached: RedisReply {
    switch self {
    case .bytes(let bytes): .bulk(Array(bytes))
    case .aggregate(let kind, let elements, _): RedisReply(kind, elements.map(\.detached))
    default: self
    }
  }
}

/// An aggregate reply that enforces the reply size limit and charges for its elements as it grows.
///
/// Limiting reads isn't enough, because a client can request the same value many times.
struct AggregateReplyBuilder {
  private static let elementCost = 48

  private var elements: [RedisReply] = []
  private var byteCount = 0

  func reply(_ kind: RedisReply.AggregateKind = .array) -> RedisReply {
    .aggregate(kind, elements, byteCount: RedisReply.null.byteCount + byteCount)
  }

  mutating func append(
    _ element: RedisReply,
    _ meter: inout WorkMeter
  ) throws(CommandInterruption) {
    try meter.charge(bytes: Self.elementCost)
    byteCount += element.byteCount
    guard byteCount <= RedisLimits.maxReadBytes else { throw .failure(.readLimitExceeded) }
    elements.append(element)
  }

  /// Appends two elements, which RESP3 nests in an array of their own.
  mutating func appendPair(
    _ first: RedisReply,
    _ second: RedisReply,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) {
    if scope.session.version == 3, !scope.isInScript {
      try scope.meter.charge(steps: 2)
      return try append(.array([first, second]), &scope.meter)
    }
    try append(first, &scope.meter)
    try append(second, &scope.meter)
  }
}

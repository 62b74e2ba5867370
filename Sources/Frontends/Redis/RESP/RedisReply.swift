import RoostWire

/// A command's reply, which can be encoded as RESP2 or RESP3.
enum RedisReply: Hashable, Sendable {
  case status(String)
  case failure(RedisError)
  case integer(Int64)
  case bulk([UInt8])
  case null
  /// A null array, which RESP2 encodes differently from a null bulk string.
  case nullArray
  case array([RedisReply])
  /// A map, stored as alternating keys and values.
  case map([RedisReply])
  /// A pub/sub message or subscription confirmation.
  case push([RedisReply])
  /// Multiple top-level replies to one command, such as SUBSCRIBE with several channels.
  case multiple([RedisReply])
  /// An integer known only after the commit: `base` plus the results of the given operations.
  case deferredInteger(operations: [Int], base: Int64)

  static let ok = RedisReply.status("OK")

  static func text(_ text: String) -> RedisReply { .bulk(Array(text.utf8)) }

  /// The approximate encoded size.
  var byteCount: Int {
    let overhead = 16
    return switch self {
    case .status(let text): overhead + text.utf8.count
    case .failure(let failure): overhead + failure.message.utf8.count
    case .bulk(let bytes): overhead + bytes.count
    case .integer, .null, .nullArray, .deferredInteger: overhead
    case .array(let elements), .map(let elements), .push(let elements), .multiple(let elements):
      elements.reduce(overhead) { $0 + $1.byteCount }
    }
  }

  /// Returns the reply with its deferred integers computed from the commit's results.
  func resolved(by results: [Reply]) -> RedisReply {
    switch self {
    case .deferredInteger(let indices, let base):
      .integer(indices.reduce(base) { $0 + (results[$1].redisInteger ?? 0) })
    case .array(let elements): .array(elements.map { $0.resolved(by: results) })
    default: self
    }
  }

  /// Appends the reply as RESP.
  func encode(into output: inout [UInt8], version: Int) {
    switch self {
    case .status(let text): output.append(line: "+", text)
    case .failure(let failure): output.append(line: "-", failure.message)
    case .integer(let number): output.append(line: ":", String(number))
    case .bulk(let bytes):
      output.append(line: "$", String(bytes.count))
      output += bytes
      output += [13, 10]
    case .null: output += (version == 3 ? "_\r\n" : "$-1\r\n").utf8
    case .nullArray: output += (version == 3 ? "_\r\n" : "*-1\r\n").utf8
    case .array(let elements):
      output.append(line: "*", String(elements.count))
      for element in elements { element.encode(into: &output, version: version) }
    case .map(let elements):
      let count = version == 3 ? elements.count / 2 : elements.count
      output.append(line: version == 3 ? "%" : "*", String(count))
      for element in elements { element.encode(into: &output, version: version) }
    case .push(let elements):
      output.append(line: version == 3 ? ">" : "*", String(elements.count))
      for element in elements { element.encode(into: &output, version: version) }
    case .multiple(let replies):
      for reply in replies { reply.encode(into: &output, version: version) }
    case .deferredInteger: preconditionFailure("cannot encode an unresolved reply")
    }
  }
}

/// An array reply that enforces the reply size limit as it grows.
///
/// Limiting reads isn't enough, because a client can request the same value many times.
struct ArrayReplyBuilder {
  private var elements: [RedisReply] = []
  private var byteCount = 0

  var reply: RedisReply { .array(elements) }

  mutating func append(_ element: RedisReply) throws(CommandInterruption) {
    byteCount += element.byteCount
    guard byteCount <= RedisLimits.maxReadBytes else { throw .failure(.readLimitExceeded) }
    elements.append(element)
  }
}

extension Reply {
  /// The integer that Redis returns for this write: a counter's value or a deletion count.
  fileprivate var redisInteger: Int64? {
    switch self {
    case .written(let result): result.number
    case .deleted(let result): Int64(result.count)
    default: nil
    }
  }
}

extension [UInt8] {
  /// Appends a RESP line, replacing CR and LF in `text` with spaces to preserve framing.
  fileprivate mutating func append(line typePrefix: String, _ text: String) {
    self += typePrefix.utf8
    for byte in text.utf8 { append(byte == 13 || byte == 10 ? 32 : byte) }
    self += [13, 10]
  }
}

import RoostWire

/// What a command answers, before it is put into the words of RESP2 or RESP3.
enum RedisReply: Hashable, Sendable {
  case status(String)
  case failure(RedisError)
  case integer(Int64)
  case bulk([UInt8])
  case null
  /// As ``null``, where a list was expected.
  case nullArray
  case array([RedisReply])
  /// Keys and values in turns.
  case map([RedisReply])
  /// What comes without being asked for, and answers about channels.
  case push([RedisReply])
  /// Some commands are answered more than once.
  case several([RedisReply])
  /// A number that is known once the command's changes are committed: the sum of what these operations answer.
  case outcome(of: [Int], and: Int64)

  static let ok = RedisReply.status("OK")

  static func text(_ text: String) -> RedisReply { .bulk(Array(text.utf8)) }

  /// The approximate encoded size.
  var byteCount: Int {
    let overhead = 16
    return switch self {
    case .status(let text): overhead + text.utf8.count
    case .failure(let failure): overhead + failure.text.utf8.count
    case .bulk(let bytes): overhead + bytes.count
    case .integer, .null, .nullArray, .outcome: overhead
    case .array(let elements), .map(let elements), .push(let elements), .several(let elements):
      elements.reduce(overhead) { $0 + $1.byteCount }
    }
  }

  /// The reply with the numbers that the commit has brought.
  func resolved(by results: [Reply]) -> RedisReply {
    switch self {
    case .outcome(let places, let known):
      .integer(places.reduce(known) { $0 + (results[$1].redisNumber ?? 0) })
    case .array(let elements): .array(elements.map { $0.resolved(by: results) })
    default: self
    }
  }

  /// Appends the reply as RESP.
  func encode(into output: inout [UInt8], version: Int) {
    switch self {
    case .status(let text): output.append(line: "+", text)
    case .failure(let failure): output.append(line: "-", failure.text)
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
    case .several(let replies):
      for reply in replies { reply.encode(into: &output, version: version) }
    case .outcome: preconditionFailure("a number is known before its reply is sent")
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
    guard byteCount <= RedisLimits.readByteCount else { throw .failure(.readLimitExceeded) }
    elements.append(element)
  }
}

extension Reply {
  /// The number that Redis answers for a write.
  fileprivate var redisNumber: Int64? {
    switch self {
    case .written(let written): written.number
    case .deleted(let deleted): Int64(deleted.count)
    default: nil
    }
  }
}

extension [UInt8] {
  /// Appends a line of RESP; a line break within the text would end it too soon.
  fileprivate mutating func append(line mark: String, _ text: String) {
    self += mark.utf8
    for byte in text.utf8 { append(byte == 13 || byte == 10 ? 32 : byte) }
    self += [13, 10]
  }
}

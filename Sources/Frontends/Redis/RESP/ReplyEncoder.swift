import RoostWire

/// An incremental RESP encoder, which writes one element or one chunk of a string at a time.
struct ReplyEncoder: Sendable {
  private static let maxChunkBytes = 64 << 10

  /// The results of the commit, which determine the deferred integers.
  var results: [Reply] = []
  private var version = 2
  /// The unwritten elements of each open aggregate, innermost last.
  private var aggregates: [ArraySlice<RedisReply>] = []
  /// The unwritten part of the current bulk string.
  private var payload: ArraySlice<UInt8>?

  /// Whether the last reply has been written completely.
  var isIdle: Bool { payload == nil && aggregates.isEmpty }

  /// Writes the start of a reply.
  ///
  /// Call ``resume(into:)`` until ``isIdle`` is `true` to write the rest.
  mutating func begin(_ reply: RedisReply, version: Int, into output: inout [UInt8]) {
    precondition(isIdle, "the previous reply is incomplete")
    self.version = version
    write(reply, into: &output)
  }

  mutating func resume(into output: inout [UInt8]) {
    if let remainder = payload.take() { return write(chunkOf: remainder, into: &output) }
    guard var elements = aggregates.popLast(), let element = elements.popFirst() else { return }
    if !elements.isEmpty { aggregates.append(elements) }
    write(element, into: &output)
  }

  private mutating func write(_ reply: RedisReply, into output: inout [UInt8]) {
    switch reply {
    case .status(let text): output.append(line: "+", text)
    case .failure(let failure): output.append(line: "-", failure.message)
    case .integer(let number): output.append(line: ":", String(number))
    case .deferredInteger(let indices, let base):
      let number = indices.reduce(base) { $0 + (results[$1].redisInteger ?? 0) }
      output.append(line: ":", String(number))
    case .double(let text) where version == 3:
      output.append(UInt8(ascii: ","))
      write(chunkOf: text, into: &output)
    case .bytes(let bytes), .double(let bytes):
      output.append(line: "$", String(bytes.count))
      write(chunkOf: bytes, into: &output)
    case .null: output += (version == 3 ? "_\r\n" : "$-1\r\n").utf8
    case .nullArray: output += (version == 3 ? "_\r\n" : "*-1\r\n").utf8
    case .aggregate(let kind, let elements, _):
      switch kind {
      case .map where version == 3: output.append(line: "%", String(elements.count / 2))
      case .push where version == 3: output.append(line: ">", String(elements.count))
      case .set where version == 3: output.append(line: "~", String(elements.count))
      case .array, .map, .set, .push: output.append(line: "*", String(elements.count))
      case .multiple: break
      }
      if !elements.isEmpty { aggregates.append(elements[...]) }
    }
  }

  private mutating func write(chunkOf bytes: ArraySlice<UInt8>, into output: inout [UInt8]) {
    output += bytes.prefix(Self.maxChunkBytes)
    if bytes.count > Self.maxChunkBytes {
      payload = bytes.dropFirst(Self.maxChunkBytes)
    } else {
      output.append(13)
      output.append(10)
    }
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
  fileprivate mutating func append(line typePrefix: Unicode.Scalar, _ text: String) {
    append(UInt8(ascii: typePrefix))
    for byte in text.utf8 { append(byte == 13 || byte == 10 ? 32 : byte) }
    append(13)
    append(10)
  }
}

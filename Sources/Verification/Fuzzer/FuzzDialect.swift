import RoostBase
import RoostWire

/// The client side of one protocol on one connection.
protocol FuzzDialect {
  /// Returns the handshake and login.
  mutating func greeting(_ input: InputGenerator) -> [UInt8]

  /// Returns the next few requests and their number.
  mutating func requests(_ input: InputGenerator) -> (bytes: [UInt8], count: Int)

  /// Returns a request that makes the node keep more state for this connection than it did before.
  mutating func hoardingRequest(_ input: InputGenerator) -> [UInt8]

  /// Removes complete responses from `buffer`, and passes the IDs in them to `input`.
  ///
  /// - Returns: The number of successful replies, and the bytes to send in response.
  mutating func consume(
    _ buffer: inout ArraySlice<UInt8>,
    _ input: InputGenerator
  )
    -> (successes: Int, response: [UInt8])
}

struct NativeDialect: FuzzDialect {
  private var hasHandshake = false

  static func frame(_ kind: FrameKind, _ body: [UInt8], id: UInt64 = 1) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.appendFrame(kind, correlationID: id) { $0 += body.prefix(FrameHeader.bodyLimit) }
    return bytes
  }

  static func greeting(token: String?) -> [UInt8] {
    Hello(role: .client, cluster: .zero).encoded()
      + (token.map { frame(.authenticate, Array($0.utf8)) } ?? [])
  }

  func greeting(_ input: InputGenerator) -> [UInt8] { Self.greeting(token: input.user.token) }

  func requests(_ input: InputGenerator) -> (bytes: [UInt8], count: Int) {
    let (kind, body) = input.nativeFrame()
    // Mutating the body before computing the checksum lets the change reach the decoders.
    return (Self.frame(kind, input.oneIn(12) ? input.mutated(body) : body, id: input.number()), 1)
  }

  func hoardingRequest(_ input: InputGenerator) -> [UInt8] {
    let range = KeyRange(prefix: input.longKey())
    return Self.frame(.watch, WatchRequest(watch: input.random.next(), range: range).encoded())
  }

  /// Removes complete frames from `buffer`, and returns the bodies of the replies among them.
  mutating func takeReplies(from buffer: inout ArraySlice<UInt8>) -> [[UInt8]] {
    guard hasHandshake || buffer.count >= HelloReply.byteCount else { return [] }
    if !hasHandshake { buffer.removeFirst(HelloReply.byteCount) }
    hasHandshake = true
    var replies: [[UInt8]] = []
    while let count = FrameHeader.totalByteCount(of: buffer.span), buffer.count >= count {
      if buffer[buffer.startIndex + 8] == FrameKind.reply.rawValue {
        replies.append(Array(buffer.prefix(count).dropFirst(FrameHeader.byteCount)))
      }
      buffer.removeFirst(count)
    }
    return replies
  }

  mutating func consume(
    _ buffer: inout ArraySlice<UInt8>,
    _ input: InputGenerator
  )
    -> (successes: Int, response: [UInt8])
  {
    // A successful reply starts with error code 0.
    let replies = takeReplies(from: &buffer).filter { $0.starts(with: [0, 0]) }
    for body in replies where body.count < 64 {
      if let reply = try? Reply(decodingAll: body) { input.recordIDs(in: reply, of: input.user) }
    }
    return (replies.count, [])
  }
}

extension InputGenerator {
  func recordIDs(in reply: Reply, of owner: FuzzUser) {
    switch reply {
    case .sessionOpened(let opened): record(opened.session.rawValue, as: .session, of: owner)
    case .leaseGranted(let id, _): record(id, as: .lease, of: owner)
    case .lock(.granted(let token)), .lock(.claimed(let token, _)):
      record(token, as: .fencingToken, of: owner)
    default: break
    }
  }
}

struct HTTPDialect: FuzzDialect {
  private static let idFields: [(name: [UInt8], kind: InputGenerator.IDKind)] = [
    (Array("lease".utf8), .lease), (Array("ID".utf8), .lease), (Array("session".utf8), .session),
    (Array("token".utf8), .fencingToken),
  ]

  func greeting(_ input: InputGenerator) -> [UInt8] { [] }

  func requests(_ input: InputGenerator) -> (bytes: [UInt8], count: Int) {
    let text = input.expand("http")
    let head = text.prefix { $0 != InputGenerator.separator }
    var body = Array(text.dropFirst(head.count + 1))
    if input.oneIn(30) { body = input.mutated(body) }
    let line = head.prefix { $0 != 13 }
    var bytes = Array(line) + " HTTP/1.\(input.oneIn(60) ? 0 : 1)".utf8
    bytes += head.dropFirst(line.count)
    bytes += "\r\nHost: 127.0.0.1\r\n".utf8
    if let token = input.user.token { bytes += "Authorization: Bearer \(token)\r\n".utf8 }
    if !body.isEmpty, input.oneIn(12) { bytes += "Expect: 100-continue\r\n".utf8 }
    guard !body.isEmpty, input.oneIn(6) else {
      return (bytes + "Content-Length: \(body.count)\r\n\r\n".utf8 + body, 1)
    }
    bytes += "Transfer-Encoding: chunked\r\n\r\n".utf8
    for chunk in body.chunks(of: input.pick([1, 100, 1 << 16])) + [[]] {
      bytes += "\(String(chunk.count, radix: 16))\r\n".utf8
      bytes += chunk + [13, 10]
    }
    return (bytes, 1)
  }

  func hoardingRequest(_ input: InputGenerator) -> [UInt8] { requests(input).bytes }

  /// Searches for status lines and IDs instead of parsing responses, which may be endless streams.
  func consume(
    _ buffer: inout ArraySlice<UInt8>,
    _ input: InputGenerator
  )
    -> (successes: Int, response: [UInt8])
  {
    var successes = 0
    for index in buffer.indices {
      if buffer[index] == UInt8(ascii: "H"), buffer[index...].starts(with: "HTTP/1.1 2".utf8) {
        successes += 1
      }
      guard buffer[index] == UInt8(ascii: ":"), buffer.count < 4096 else { continue }
      for (name, kind) in Self.idFields
      where buffer[..<index].dropLast().suffix(name.count).elementsEqual(name) {
        let digits = buffer[index...].dropFirst(2).prefix { $0 != UInt8(ascii: "\"") }
        if let id = UInt64(digits: digits) { input.record(id, as: kind, of: input.user) }
      }
    }
    buffer = []
    return (successes, [])
  }
}

struct RedisDialect: FuzzDialect {
  /// The number of values that remain in the current reply.
  private var remainingValues = 0
  private var hoardingCommand: String?

  private func encode(_ command: ArraySlice<UInt8>) -> [UInt8] {
    let arguments = command.split(separator: 32, omittingEmptySubsequences: false)
    var bytes = Array("*\(arguments.count)\r\n".utf8)
    for argument in arguments {
      bytes += "$\(argument.count)\r\n".utf8
      bytes += argument + [13, 10]
    }
    return bytes
  }

  func greeting(_ input: InputGenerator) -> [UInt8] {
    let login = input.user.token.map { "AUTH \($0)\r\n" } ?? ""
    return Array("\(login)SELECT \(input.user.database)\r\n".utf8)
  }

  func requests(_ input: InputGenerator) -> (bytes: [UInt8], count: Int) {
    var text = input.expand("redis")
    if input.oneIn(20) { text = input.mutated(text) }
    let commands = text.split(separator: InputGenerator.separator)
    let isInline = input.oneIn(20)
    return (commands.flatMap { isInline ? Array($0) + [13, 10] : encode($0) }, commands.count)
  }

  mutating func hoardingRequest(_ input: InputGenerator) -> [UInt8] {
    let command = hoardingCommand ?? input.pick(["SUBSCRIBE", "PSUBSCRIBE", "WATCH", "GET"])
    let start = hoardingCommand == nil && command == "GET" ? Array("MULTI\r\n".utf8) : []
    hoardingCommand = command
    return start + encode((Array("\(command) ".utf8) + input.longKey())[...])
  }

  mutating func consume(
    _ buffer: inout ArraySlice<UInt8>,
    _ input: InputGenerator
  )
    -> (successes: Int, response: [UInt8])
  {
    var successes = 0
    while let end = buffer.firstIndex(of: 10) {
      let type = Unicode.Scalar(buffer[buffer.startIndex])
      let count = UInt64(digits: buffer[..<end].dropFirst().dropLast()).map { Int(clamping: $0) }
      var rest = buffer[(end + 1)...]
      if type == "$" || type == "=", let count {
        guard rest.count - 2 >= count else { break }
        if count < 21, remainingValues == 2, let id = UInt64(digits: rest.prefix(count)) {
          input.record(id, as: .cursor, of: input.user)
        }
        rest.removeFirst(count + 2)
      }
      if remainingValues > 0 {
        remainingValues -= 1
      } else if type != "-", type != ">" {
        successes += 1
      }
      if "*~>%".unicodeScalars.contains(type), let count {
        remainingValues += type == "%" ? 2 * count : count
      }
      buffer = rest
    }
    return (successes, [])
  }
}

struct GRPCDialect: FuzzDialect {
  private enum FrameType: UInt8 {
    case data, headers, priority, reset, settings, push, ping, goAway, windowUpdate, continuation
  }

  /// The number of bytes at the end of each call's first message that get no credit, if any.
  var withheldCount: Int?
  private var stream = -1
  private var grantsCredit = true
  /// The streams that haven't received a message yet, and whether each one grants a lease.
  private var unanswered: [Int: Bool] = [:]

  private func frame(
    _ type: FrameType,
    _ flags: UInt8,
    on stream: Int,
    _ payload: [UInt8]
  )
    -> [UInt8]
  {
    let head = [UInt8](bigEndian: payload.count, byteCount: 3) + [type.rawValue, flags]
    return head + word(stream) + payload
  }

  private func word(_ value: Int) -> [UInt8] { [UInt8](bigEndian: value, byteCount: 4) }

  /// Encodes an HPACK string without Huffman coding.
  private func string(_ bytes: [UInt8]) -> [UInt8] {
    bytes.count < 127
      ? [UInt8(bytes.count)] + bytes : [127] + [UInt8](varint: UInt64(bytes.count - 127)) + bytes
  }

  mutating func greeting(_ input: InputGenerator) -> [UInt8] {
    if withheldCount == nil, input.oneIn(8) { withheldCount = input.pick([1, input.size()]) }
    grantsCredit = withheldCount != nil || !input.oneIn(8)
    var window = input.oneIn(6) ? input.pick([0, 1, 100, 1 << 31 - 1]) : 65_535
    // This lets only a message's prefix through, which has its length.
    if withheldCount != nil { window = 5 }
    return Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8)
      + frame(.settings, 0, on: 0, [0, 4] + word(window)) + frame(.settings, 1, on: 0, [])
  }

  mutating func requests(_ input: InputGenerator) -> (bytes: [UInt8], count: Int) {
    if stream > 0, input.oneIn(12) { return (input.list { controlFrame(input) }.flatMap { $0 }, 0) }
    let text = input.expand("etcd")
    let path = Array(text.prefix { $0 != InputGenerator.separator })
    var body = Array(text.dropFirst(path.count + 1))
    if input.oneIn(15) { body = input.mutated(body) }
    // A call that waits doesn't block the other streams.
    let staysOpen = input.isLastRequest && input.oneIn(3)
    input.isLastRequest = false
    stream += 2
    unanswered[stream] = path.suffix(5).elementsEqual("Grant".utf8)
    var bytes: [UInt8] = []
    let blocks = headerBlock(path, input).chunks(of: input.oneIn(10) ? 20 : 16_384)
    for (index, block) in blocks.enumerated() {
      let flags: UInt8 = index == blocks.count - 1 ? 4 : 0
      bytes += frame(index == 0 ? .headers : .continuation, flags, on: stream, block)
    }
    for chunk in body.chunks(of: input.pick([body.count / 8 % 16_000 + 3, 16_000, 16_000])) {
      let isPadded = input.oneIn(10)
      bytes += frame(.data, isPadded ? 8 : 0, on: stream, isPadded ? [2] + chunk + [0, 0] : chunk)
    }
    return (staysOpen ? bytes : bytes + frame(.data, 1, on: stream, []), 1)
  }

  /// Creates another watch on the connection's first stream.
  mutating func hoardingRequest(_ input: InputGenerator) -> [UInt8] {
    func field(_ tag: UInt8, _ bytes: [UInt8]) -> [UInt8] {
      [tag] + [UInt8](varint: UInt64(bytes.count)) + bytes
    }
    var bytes: [UInt8] = []
    if stream < 0 {
      stream = 1
      let block = headerBlock(Array("/etcdserverpb.Watch/Watch".utf8), input)
      bytes = frame(.headers, 4, on: stream, block)
    }
    let key = input.longKey()
    let message = field(10, field(10, key) + field(18, key + [255]))
    return bytes + frame(.data, 0, on: stream, [0] + word(message.count) + message)
  }

  /// Returns a valid call that reads a short key, and credit for the connection to carry the value.
  mutating func read(_ key: [UInt8], as user: FuzzUser) -> [UInt8] {
    stream += 2
    unanswered[stream] = false
    let message: [UInt8] = [10, UInt8(key.count)] + key
    return frame(.headers, 4, on: stream, validHeaders(Array("/etcdserverpb.KV/Range".utf8), user))
      + frame(.data, 1, on: stream, [0] + word(message.count) + message)
      + frame(.windowUpdate, 0, on: 0, word(1 << 20))
  }

  private func validHeaders(_ path: [UInt8], _ user: FuzzUser) -> [UInt8] {
    var block: [UInt8] = [0x83, 0x86, 0x04] + string(path)
    // The first call adds a Huffman-coded `content-type: application/grpc` to the dynamic table.
    let contentType: [UInt8] = [0x5F, 0x8B, 29, 117, 208, 98, 13, 38, 61, 76, 77, 101, 100]
    block += stream == 1 ? contentType : [0xBE]
    if let token = user.token {
      block += [0] + ["token", token].flatMap { string(Array($0.utf8)) }
    }
    return block
  }

  private func headerBlock(_ path: [UInt8], _ input: InputGenerator) -> [UInt8] {
    var block = validHeaders(path, input.user)
    var headers = [("te", Array("trailers".utf8))]
    if input.oneIn(8) {
      let unit = input.pick(Array("HMSmun".utf8))
      headers.append(("grpc-timeout", input.expand("int") + [unit]))
    }
    if input.oneIn(8) { headers.append(("hasleader", Array("true".utf8))) }
    if input.oneIn(40) { headers.append(("x-data", input.value())) }
    for (name, value) in headers { block += [0] + string(Array(name.utf8)) + string(value) }
    if input.oneIn(60) { block += input.list { 0xBE } }
    return input.oneIn(60) ? input.mutated(block) : block
  }

  private func controlFrame(_ input: InputGenerator) -> [UInt8] {
    let target = max(stream - 2 * input.below(3), 1)
    let number = word(Int(truncatingIfNeeded: input.number()))
    switch input.below(12) {
    case 0..<3: return frame(.reset, 0, on: target, number)
    case 3..<6: return frame(.windowUpdate, 0, on: input.pick([0, target]), number)
    case 6, 7: return frame(.ping, UInt8(input.below(2)), on: 0, number + number)
    case 8: return frame(.settings, 0, on: 0, [0, UInt8(input.below(8))] + number)
    case 9: return frame(.priority, 0, on: target, word(0) + [1])
    case 10: return frame(.data, UInt8(input.below(2)), on: target, [])
    default:
      let type = FrameType(rawValue: UInt8(input.below(10))) ?? .goAway
      return frame(type, UInt8(input.below(64)), on: input.pick([0, target]), number + number)
    }
  }

  mutating func consume(
    _ buffer: inout ArraySlice<UInt8>,
    _ input: InputGenerator
  )
    -> (successes: Int, response: [UInt8])
  {
    var successes = 0
    var response = [UInt8]()
    while buffer.count >= 9 {
      let head = Array(buffer.prefix(9))
      let length = head[..<3].reduce(0) { $0 << 8 | Int($1) }
      let stream = head[5...].reduce(0) { $0 << 8 | Int($1) }
      guard buffer.count >= 9 + length else { break }
      let payload = buffer.dropFirst(9).prefix(length)
      buffer.removeFirst(9 + length)
      guard head[3] == FrameType.data.rawValue, length > 0 else { continue }
      for id in grantsCredit ? [0, stream] : [] where id == 0 || withheldCount == nil {
        response += frame(.windowUpdate, 0, on: id, word(length))
      }
      guard let grantsLease = unanswered.removeValue(forKey: stream) else { continue }
      successes += 1
      if let withheldCount {
        let credit = payload.dropFirst().prefix(4).reduce(0) { $0 << 8 | Int($1) } - withheldCount
        if credit > 0 { response += frame(.windowUpdate, 0, on: stream, word(credit)) }
      }
      guard grantsLease, length > 7 else { continue }
      // The lease ID follows the message prefix, the header field, and its own tag.
      let digits = payload.dropFirst(8 + Int(payload[payload.startIndex + 6]))
      let varint = digits.prefix(digits.prefix { $0 >= 128 }.count + 1)
      let id: UInt64 = varint.reversed().reduce(0) { $0 << 7 | UInt64($1 & 127) }
      input.record(id, as: .lease, of: input.user)
    }
    return (successes, response)
  }
}

extension [UInt8] {
  func chunks(of size: Int) -> [[UInt8]] {
    stride(from: 0, to: count, by: size).map { Array(self[$0...].prefix(size)) }
  }
}

/// What the header fields of a call say, and those of its response.
package struct GRPCHead: Equatable, Sendable {
  package private(set) var path = ""
  /// Whether it is a call of gRPC at all.
  package private(set) var isCall = false
  /// How long the client will wait.
  package private(set) var timeout: Duration?
  /// etcd's own: the call shall end when its server has no leader.
  package private(set) var needsLeader = false
  /// The token of a user, if the client sends one with the call.
  package private(set) var token: [UInt8]?

  package init(_ fields: [HeaderField]) {
    var isPost = false
    var hasType = false
    for field in fields {
      switch field.name {
      case Self.names.path: path = String(decoding: field.value, as: UTF8.self)
      case Self.names.method: isPost = field.value == Self.names.post
      case Self.names.type: hasType = field.value.starts(with: Self.names.grpc)
      case Self.names.timeout: timeout = Self.duration(field.value)
      case Self.names.leader: needsLeader = field.value == Self.names.true
      case Self.names.token, Self.names.authorization: token = Self.token(in: field.value)
      default: break
      }
    }
    isCall = isPost && hasType
  }

  private struct Names: Sendable {
    let path = Array(":path".utf8)
    let method = Array(":method".utf8)
    let post = Array("POST".utf8)
    let type = Array("content-type".utf8)
    let grpc = Array("application/grpc".utf8)
    let timeout = Array("grpc-timeout".utf8)
    let leader = Array("hasleader".utf8)
    let `true` = Array("true".utf8)
    let token = Array("token".utf8)
    let authorization = Array("authorization".utf8)
    let bearer = Array("Bearer ".utf8)
  }

  private static let names = Names()

  private static func token(in field: [UInt8]) -> [UInt8] {
    field.starts(with: names.bearer) ? Array(field.dropFirst(names.bearer.count)) : field
  }

  /// Up to eight digits and a unit: `4997359u`.
  private static func duration(_ text: [UInt8]) -> Duration? {
    guard let unit = text.last, (2...9).contains(text.count) else { return nil }
    var number: Int64 = 0
    for digit in text.dropLast() {
      guard (48...57).contains(digit) else { return nil }
      number = 10 * number + Int64(digit - 48)
    }
    return switch unit {
    case UInt8(ascii: "H"): .seconds(3600 * number)
    case UInt8(ascii: "M"): .seconds(60 * number)
    case UInt8(ascii: "S"): .seconds(number)
    case UInt8(ascii: "m"): .milliseconds(number)
    case UInt8(ascii: "u"): .microseconds(number)
    case UInt8(ascii: "n"): .nanoseconds(number)
    default: nil
    }
  }

  // MARK: Responses

  /// The number of `:status: 200` in the table that everybody knows.
  private static let ok: UInt8 = 0x88

  /// What stands before the first message.
  package static let response: [UInt8] = {
    var block = [ok]
    block.append(header: "content-type", "application/grpc".utf8)
    return block
  }()

  /// What stands behind the last message.
  package static let success: [UInt8] = {
    var block: [UInt8] = []
    block.append(header: "grpc-status", "0".utf8)
    block.append(header: "grpc-message", "".utf8)
    return block
  }()

  /// What ends a call that fails: behind its messages, or alone.
  package static func failure(_ code: UInt8, _ text: String, isBegun: Bool) -> [UInt8] {
    var block = isBegun ? [] : response
    block.append(header: "grpc-status", "\(code)".utf8)
    block.append(header: "grpc-message", escaped(text))
    return block
  }

  /// The response to what is HTTP/2 and no call.
  package static let unsupportedMediaType: [UInt8] = {
    var block: [UInt8] = []
    block.append(header: ":status", "415".utf8)
    return block
  }()

  private static func escaped(_ text: String) -> [UInt8] {
    var bytes: [UInt8] = []
    for byte in text.utf8 {
      if (0x20...0x7E).contains(byte), byte != UInt8(ascii: "%") {
        bytes.append(byte)
      } else {
        bytes.append(UInt8(ascii: "%"))
        for digit in [byte >> 4, byte & 15] { bytes.append(digit < 10 ? 48 + digit : 55 + digit) }
      }
    }
    return bytes
  }
}

import RoostBase

/// The parsed headers of a gRPC request.
package struct GRPCHead: Equatable, Sendable {
  package private(set) var path = ""
  /// Whether the request is a POST with a gRPC content type.
  package private(set) var isGRPC = false
  /// The client's timeout from the `grpc-timeout` header.
  package private(set) var timeout: Duration?
  /// Whether etcd's `hasleader` header is set, which makes the call fail if there is no leader.
  package private(set) var needsLeader = false
  /// The auth token, if the request includes one.
  package private(set) var token: [UInt8]?

  package init(_ fields: [HeaderField]) {
    var isPost = false
    var hasGRPCContentType = false
    for field in fields {
      switch field.name {
      case Self.names.path: path = String(decoding: field.value, as: UTF8.self)
      case Self.names.method: isPost = field.value == Self.names.post
      case Self.names.type: hasGRPCContentType = field.value.starts(with: Self.names.grpc)
      case Self.names.timeout: timeout = Self.parseTimeout(field.value)
      case Self.names.leader: needsLeader = field.value == Self.names.true
      case Self.names.token, Self.names.authorization: token = Self.token(in: field.value)
      default: break
      }
    }
    isGRPC = isPost && hasGRPCContentType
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

  /// Parses a `grpc-timeout` value, which is up to eight digits and a unit, such as `4997359u`.
  private static func parseTimeout(_ text: [UInt8]) -> Duration? {
    guard let unit = text.last, (2...9).contains(text.count),
      let value = UInt64(digits: text.dropLast())
    else { return nil }
    return switch unit {
    case UInt8(ascii: "H"): .seconds(3600 * value)
    case UInt8(ascii: "M"): .seconds(60 * value)
    case UInt8(ascii: "S"): .seconds(value)
    case UInt8(ascii: "m"): .milliseconds(value)
    case UInt8(ascii: "u"): .microseconds(value)
    case UInt8(ascii: "n"): .nanoseconds(value)
    default: nil
    }
  }

  // MARK: Responses

  /// The HPACK encoding of `:status: 200`, which is entry 8 in the static table.
  private static let statusOK: UInt8 = 0x88

  /// The header block that precedes the first response message.
  package static let responseHeaders: [UInt8] = {
    var block = [statusOK]
    block.append(header: "content-type", "application/grpc".utf8)
    return block
  }()

  /// The trailers for a successful call.
  package static let successTrailers: [UInt8] = {
    var block: [UInt8] = []
    block.append(header: "grpc-status", "0".utf8)
    block.append(header: "grpc-message", "".utf8)
    return block
  }()

  /// Returns the trailers for a failed call, or a trailers-only response if no headers were sent.
  package static func failureTrailers(
    _ code: UInt8,
    _ text: String,
    hasSentHeaders: Bool
  ) -> [UInt8] {
    var block = hasSentHeaders ? [] : responseHeaders
    block.append(header: "grpc-status", "\(code)".utf8)
    block.append(header: "grpc-message", percentEncoded(text))
    return block
  }

  /// The header block that rejects a non-gRPC request with status 415.
  package static let unsupportedMediaType: [UInt8] = {
    var block: [UInt8] = []
    block.append(header: ":status", "415".utf8)
    return block
  }()

  private static func percentEncoded(_ text: String) -> [UInt8] {
    var bytes: [UInt8] = []
    for byte in text.utf8 {
      if (0x20...0x7E).contains(byte), byte != UInt8(ascii: "%") {
        bytes.append(byte)
      } else {
        bytes += "%\(String(hexadecimal: byte).uppercased())".utf8
      }
    }
    return bytes
  }
}

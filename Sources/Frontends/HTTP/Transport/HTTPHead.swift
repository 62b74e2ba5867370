import RoostBase

/// What a client wants done with a resource.
package enum HTTPMethod: String, Sendable {
  case get = "GET"
  case head = "HEAD"
  case post = "POST"
  case put = "PUT"
  case delete = "DELETE"
  case options = "OPTIONS"
}

/// The first line of a request and the header fields that matter here.
///
/// What two programs could read in two ways is refused, since that is how requests are smuggled past a proxy: two
/// lengths, a field that occurs twice, a folded line, a space before a colon, a line that does not end with CR LF.
struct HTTPHead: Equatable, Sendable {
  var method = HTTPMethod.get
  var target = HTTPTarget()
  /// HTTP/1.0: no chunks, and the connection ends with the response unless the client asks otherwise.
  var isHTTP10 = false
  /// Whether the connection goes on after the response.
  var isPersistent = true

  /// The length of the body; 0 without one.
  var contentLength = 0
  var isChunked = false
  /// The client waits for a word before it sends the body.
  var expectsContinue = false

  var host: String?
  var origin: String?
  var ifMatch: String?
  var ifNoneMatch: String?
  var idempotencyKey: String?
  var lastEventID: String?
  var userAgent: String?
  /// The token of a user: behind `Bearer`, or alone as clients of etcd send it.
  var token: String?

  var hasBody: Bool { isChunked || contentLength > 0 }

  init() {}

  /// Reads a head without the empty line that ends it.
  init(_ bytes: [UInt8]) throws(HTTPError) {
    var lines = Lines(bytes)
    guard let first = try lines.next() else { throw .malformed("the request is empty") }
    try readRequestLine(first)
    var fields = Fields()
    while let line = try lines.next() { try fields.add(line) }
    try apply(&fields)
  }

  private mutating func readRequestLine(_ line: ArraySlice<UInt8>) throws(HTTPError) {
    let words = line.split(separator: 32, omittingEmptySubsequences: false)
    guard words.count == 3 else {
      throw .malformed("the first line is not a method, a path and a version")
    }
    switch String(decoding: words[2], as: UTF8.self) {
    case "HTTP/1.1": break
    case "HTTP/1.0": isHTTP10 = true
    default: throw HTTPError(.versionNotSupported, "this server speaks HTTP/1.1")
    }
    isPersistent = !isHTTP10
    guard let method = HTTPMethod(rawValue: String(decoding: words[0], as: UTF8.self)) else {
      throw HTTPError(
        .notImplemented,
        "this server knows GET, HEAD, POST, PUT, DELETE and OPTIONS"
      )
    }
    self.method = method
    target = try HTTPTarget(words[1])
  }

  private mutating func apply(_ fields: inout Fields) throws(HTTPError) {
    host = fields["host"]
    guard host != nil || isHTTP10 else { throw .malformed("the field Host is missing") }
    origin = fields["origin"]
    ifMatch = fields["if-match"]
    ifNoneMatch = fields["if-none-match"]
    idempotencyKey = fields["idempotency-key"]
    lastEventID = fields["last-event-id"]
    userAgent = fields["user-agent"]
    token = try fields["authorization"].map(Self.token)
    for option in fields.connection {
      if option == "close" { isPersistent = false }
      if option == "keep-alive", isHTTP10 { isPersistent = true }
    }
    if fields.connection.contains("close") { isPersistent = false }
    if let expectation = fields["expect"] {
      guard expectation.lowercased() == "100-continue" else {
        throw HTTPError(.expectationFailed, "only 100-continue can be expected")
      }
      expectsContinue = !isHTTP10
    }
    try parseBodyLength(fields)
  }

  private static func token(in field: String) throws(HTTPError) -> String {
    let words = field.split(separator: " ")
    switch words.count {
    case 1: return String(words[0])
    case 2 where words[0].lowercased() == "bearer": return String(words[1])
    default:
      throw HTTPError(
        .unauthorized,
        "Authorization holds no token",
        hint: "send Authorization: Bearer TOKEN"
      )
    }
  }

  private mutating func parseBodyLength(_ fields: Fields) throws(HTTPError) {
    if let length = fields["content-length"] {
      guard let number = UInt64(digits: length.utf8) else {
        throw .malformed("Content-Length is not a number")
      }
      contentLength = Int(clamping: number)
    }
    guard let coding = fields["transfer-encoding"] else { return }
    guard fields["content-length"] == nil, !isHTTP10 else {
      throw .malformed("the length of the body is told in two ways")
    }
    guard coding.lowercased() == "chunked" else {
      throw HTTPError(.notImplemented, "the only transfer coding is chunked")
    }
    isChunked = true
  }
}

extension HTTPError {
  /// The bytes are not HTTP, or could be read in two ways; nothing behind them can be trusted.
  static func malformed(_ error: String) -> HTTPError { HTTPError(.badRequest, error) }
}

/// The lines of a head, each of which ends with CR LF.
private struct Lines {
  private let bytes: [UInt8]
  private var start = 0

  init(_ bytes: [UInt8]) { self.bytes = bytes }

  mutating func next() throws(HTTPError) -> ArraySlice<UInt8>? {
    guard start < bytes.count else { return nil }
    let end = bytes[start...].firstIndex { $0 == 13 || $0 == 10 || $0 == 0 } ?? bytes.count
    let line = bytes[start..<end]
    guard end == bytes.count || bytes[end] == 13 && end + 1 < bytes.count && bytes[end + 1] == 10
    else { throw .malformed("a line does not end with CR LF") }
    start = end + 2
    return line
  }
}

/// Header fields that are known, by their names in small letters.
private struct Fields {
  private static let known: Set<String> = [
    "host", "origin", "content-length", "transfer-encoding", "expect", "if-match",
    "if-none-match", "idempotency-key", "last-event-id", "user-agent", "authorization",
  ]

  private var values: [String: String] = [:]
  /// The one field that is a list and may stand there more than once.
  private(set) var connection: [String] = []

  subscript(name: String) -> String? { values[name] }

  mutating func add(_ line: ArraySlice<UInt8>) throws(HTTPError) {
    guard let colon = line.firstIndex(of: UInt8(ascii: ":")), colon > line.startIndex,
      line[..<colon].allSatisfy(Self.isToken)
    else { throw .malformed("a header field does not begin with its name and a colon") }
    let value = line[(colon + 1)...].trimmed
    guard value.allSatisfy({ $0 >= 32 && $0 != 127 || $0 == 9 }),
      let text = String(validating: value, as: UTF8.self)
    else { throw .malformed("a header field holds what is no text") }
    let name = String(decoding: line[..<colon], as: UTF8.self).lowercased()
    if name == "connection" {
      connection += text.lowercased().split(separator: ",").map { option in
        String(decoding: Array(option.utf8)[...].trimmed, as: UTF8.self)
      }
    } else if Self.known.contains(name) {
      guard values.updateValue(text, forKey: name) == nil else {
        throw .malformed("the field \(name) stands there twice")
      }
    }
  }

  private static func isToken(_ byte: UInt8) -> Bool {
    switch byte {
    case 48...57, 65...90, 97...122: true
    default: "!#$%&'*+-.^_`|~".utf8.contains(byte)
    }
  }
}

extension ArraySlice<UInt8> {
  /// Without spaces and tabs at both ends.
  fileprivate var trimmed: ArraySlice<UInt8> {
    let isSpace = { (byte: UInt8) in byte == 32 || byte == 9 }
    guard let last = lastIndex(where: { !isSpace($0) }) else { return [] }
    return self[...last].drop(while: isSpace)
  }
}

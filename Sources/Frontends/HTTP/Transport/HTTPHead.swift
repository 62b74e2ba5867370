import RoostBase
import RoostWire

/// A recognized HTTP request method.
package enum HTTPMethod: String, Sendable {
  case get = "GET"
  case head = "HEAD"
  case post = "POST"
  case put = "PUT"
  case delete = "DELETE"
  case options = "OPTIONS"
  case patch = "PATCH"
  case query = "QUERY"
  case trace = "TRACE"
}

/// The request line and the headers that the server uses.
///
/// To prevent request smuggling, parsing rejects input that a proxy could interpret differently:
/// conflicting lengths, duplicate headers, folded lines, whitespace before a colon, and line
/// endings other than CRLF.
struct HTTPHead: Equatable, Sendable {
  var method = HTTPMethod.get
  var target = HTTPTarget()
  /// Whether the request uses HTTP/1.0, which has no chunked encoding and makes keep-alive opt-in.
  var isHTTP10 = false
  /// Whether the connection stays open after the response.
  var isPersistent = true

  /// The value of the `Content-Length` header, or 0 if it is absent.
  var contentLength = 0
  var isChunked = false
  /// Whether the client waits for `100 Continue` before sending the body.
  var expectsContinue = false

  var host: String?
  var origin: String?
  /// Whether a browser reports that a page of another origin caused the request.
  var isFromOtherPage = false
  var ifMatch: String?
  var ifNoneMatch: String?
  var idempotencyKey: String?
  /// The hash of the complete request, or 0 if it has no `Idempotency-Key`.
  var fingerprint: UInt64 = 0
  var lastEventID: String?
  var userAgent: String?
  /// The token from the `Authorization` header, or from those that some etcd clients use instead.
  ///
  /// The `Bearer` prefix is optional because etcd clients omit it.
  var token: String?
  var needsLeader = false

  var hasBody: Bool { isChunked || contentLength > 0 }

  init() {}

  /// Parses a request head, excluding the terminating empty line.
  init(_ bytes: [UInt8]) throws(HTTPError) {
    var lines = HeaderLineReader(bytes)
    guard let requestLine = try lines.next() else { throw .malformed("the request is empty") }
    try parseRequestLine(requestLine)
    var headers = RequestHeaders()
    while let line = try lines.next() { try headers.add(line) }
    try apply(&headers)
  }

  private mutating func parseRequestLine(_ line: ArraySlice<UInt8>) throws(HTTPError) {
    let parts = line.split(separator: 32, omittingEmptySubsequences: false)
    guard parts.count == 3 else {
      throw .malformed("invalid request line: expected a method, path, and HTTP version")
    }
    switch String(decoding: parts[2], as: UTF8.self) {
    case "HTTP/1.1": break
    case "HTTP/1.0": isHTTP10 = true
    default: throw HTTPError(.httpVersionNotSupported, "unsupported HTTP version: use HTTP/1.1")
    }
    isPersistent = !isHTTP10
    guard let method = HTTPMethod(rawValue: String(decoding: parts[0], as: UTF8.self)) else {
      throw HTTPError(
        .notImplemented,
        "unsupported method: expected GET, HEAD, POST, PUT, DELETE, or OPTIONS"
      )
    }
    self.method = method
    target = try HTTPTarget(parts[1])
  }

  private mutating func apply(_ headers: inout RequestHeaders) throws(HTTPError) {
    host = headers["host"]
    guard host != nil || isHTTP10 else { throw .malformed("missing Host header") }
    origin = headers["origin"]
    if let site = headers["sec-fetch-site"] {
      isFromOtherPage = site != "same-origin" && site != "none"
    }
    ifMatch = headers["if-match"]
    ifNoneMatch = headers["if-none-match"]
    idempotencyKey = headers["idempotency-key"]
    lastEventID = headers["last-event-id"]
    userAgent = headers["user-agent"]
    needsLeader = headers["grpc-metadata-hasleader"] == "true"
    let metadata = headers["grpc-metadata-token"] ?? headers["grpc-metadata-authorization"]
    token = try (metadata ?? headers["authorization"]).map(Self.token)
    if headers.connectionOptions.contains("keep-alive") { isPersistent = true }
    if headers.connectionOptions.contains("close") { isPersistent = false }
    if let expectation = headers["expect"] {
      guard expectation.lowercased() == "100-continue" else {
        throw HTTPError(.expectationFailed, "unsupported Expect header: use 100-continue")
      }
      expectsContinue = !isHTTP10
    }
    try parseBodyLength(headers)
  }

  private static func token(in field: String) throws(HTTPError) -> String {
    let parts = field.split(separator: " ")
    switch parts.count {
    case 1: return String(parts[0])
    case 2 where parts[0].lowercased() == "bearer": return String(parts[1])
    default:
      throw HTTPError(
        sharing: .notAuthenticated,
        "invalid Authorization header: expected a bearer token",
        hint: "send Authorization: Bearer TOKEN"
      )
    }
  }

  private mutating func parseBodyLength(_ headers: RequestHeaders) throws(HTTPError) {
    if let length = headers["content-length"] {
      guard let byteCount = UInt64(digits: length.utf8) else {
        throw .malformed("invalid Content-Length '\(length)': expected a number")
      }
      contentLength = Int(clamping: byteCount)
    }
    guard let coding = headers["transfer-encoding"] else { return }
    guard headers["content-length"] == nil, !isHTTP10 else {
      throw .malformed("Transfer-Encoding is not allowed with Content-Length or HTTP/1.0")
    }
    guard coding.lowercased() == "chunked" else {
      throw HTTPError(.notImplemented, "unsupported Transfer-Encoding '\(coding)': use chunked")
    }
    isChunked = true
  }
}

extension HTTPError {
  /// Returns a 400 error for invalid or ambiguous HTTP syntax, after which parsing can't continue.
  static func malformed(_ message: String) -> HTTPError { HTTPError(sharing: .malformed, message) }
}

/// A reader that splits a request head into CRLF-separated lines.
private struct HeaderLineReader {
  private let bytes: [UInt8]
  private var start = 0

  init(_ bytes: [UInt8]) { self.bytes = bytes }

  mutating func next() throws(HTTPError) -> ArraySlice<UInt8>? {
    guard start < bytes.count else { return nil }
    let end = bytes[start...].firstIndex { $0 == 13 || $0 == 10 || $0 == 0 } ?? bytes.count
    let line = bytes[start..<end]
    guard end == bytes.count || bytes[end] == 13 && end + 1 < bytes.count && bytes[end + 1] == 10
    else { throw .malformed("invalid line ending: expected CRLF") }
    start = end + 2
    return line
  }
}

/// The recognized request headers, keyed by lowercase name.
private struct RequestHeaders {
  private static let recognizedNames: Set<String> = [
    "host", "origin", "sec-fetch-site", "content-length", "transfer-encoding", "expect", "if-match",
    "if-none-match", "idempotency-key", "last-event-id", "user-agent", "authorization",
    "grpc-metadata-token", "grpc-metadata-authorization", "grpc-metadata-hasleader",
  ]

  private var values: [String: String] = [:]
  /// The options in `Connection`, which is the only recognized header that may be repeated.
  private(set) var connectionOptions: [String] = []

  subscript(name: String) -> String? { values[name] }

  mutating func add(_ line: ArraySlice<UInt8>) throws(HTTPError) {
    guard let colon = line.firstIndex(of: UInt8(ascii: ":")), colon > line.startIndex,
      line[..<colon].allSatisfy(Self.isTokenCharacter)
    else { throw .malformed("invalid header: expected a name followed by a colon") }
    let value = line[(colon + 1)...].trimmed
    guard value.allSatisfy({ $0 >= 32 && $0 != 127 || $0 == 9 }),
      let text = String(validating: value, as: UTF8.self)
    else { throw .malformed("header value contains control characters or invalid UTF-8") }
    let name = String(decoding: line[..<colon], as: UTF8.self).lowercased()
    if name == "connection" {
      connectionOptions += text.lowercased().split(separator: ",").map { option in
        String(decoding: Array(option.utf8)[...].trimmed, as: UTF8.self)
      }
    } else if Self.recognizedNames.contains(name) {
      guard values.updateValue(text, forKey: name) == nil else {
        throw .malformed("duplicate header '\(name)'")
      }
    }
  }

  private static func isTokenCharacter(_ byte: UInt8) -> Bool {
    switch byte {
    case 48...57, 65...90, 97...122: true
    default: "!#$%&'*+-.^_`|~".utf8.contains(byte)
    }
  }
}

extension ArraySlice<UInt8> {
  /// The slice without leading and trailing spaces and tabs.
  fileprivate var trimmed: ArraySlice<UInt8> {
    let isSpace = { (byte: UInt8) in byte == 32 || byte == 9 }
    guard let last = lastIndex(where: { !isSpace($0) }) else { return [] }
    return self[...last].drop(while: isSpace)
  }
}

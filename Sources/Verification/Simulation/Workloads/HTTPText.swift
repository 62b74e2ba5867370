import RoostBase
import RoostClientCore
import RoostWire

/// An HTTP/1.1 response, with a minimal parser for simulated clients.
struct ParsedHTTPResponse {
  let status: Int
  /// The header fields, keyed by lowercase name.
  let headers: [String: String]
  var body: [UInt8] = []

  /// Consumes one response from `input`, or returns `nil` if the response is incomplete.
  static func next(in input: inout [UInt8]) -> ParsedHTTPResponse? {
    var remaining = input
    guard var response = parseHead(in: &remaining) else { return nil }
    let length = response.headers["content-length"].flatMap { Int($0) } ?? 0
    guard remaining.count >= length else { return nil }
    response.body = Array(remaining.prefix(length))
    input = Array(remaining.dropFirst(length))
    return response
  }

  /// Consumes the status line and headers from `input`, or returns `nil` if they are incomplete.
  static func parseHead(in input: inout [UInt8]) -> ParsedHTTPResponse? {
    guard let end = input.firstRange(of: Array("\r\n\r\n".utf8)) else { return nil }
    let lines = String(decoding: input[..<end.lowerBound], as: UTF8.self).split(separator: "\r\n")
    input.removeSubrange(..<end.upperBound)
    var headers: [String: String] = [:]
    for line in lines.dropFirst() {
      guard let colon = line.firstIndex(of: ":") else { continue }
      headers[line[..<colon].lowercased()] = String(line[colon...].dropFirst(2))
    }
    let statusLine = (lines.first ?? "").split(separator: " ")
    return ParsedHTTPResponse(
      status: statusLine.count > 1 ? Int(statusLine[1]) ?? 0 : 0,
      headers: headers
    )
  }

  var json: JSON { (try? JSON(decoding: body)) ?? .null }

  /// Converts the response to a native reply, or returns `nil` if the call may not have executed.
  func reply(to kind: CallKind) -> Reply? {
    let json = json
    let revision = Revision(json["revision"]?.unsigned ?? 0)
    switch (kind, status) {
    case (.query, 200):
      guard let entry = KeyValue(json), let storeRevision = headers["roost-store-revision"] else {
        return nil
      }
      return .value(revision: Revision(UInt64(storeRevision) ?? 0), entry)
    case (.query, 404) where json["revision"] != nil: return .value(revision: revision, nil)
    case (.command(.operation(.put)), 200):
      return .written(WriteReply(revision: revision, version: json["version"]?.unsigned ?? 0))
    case (.command(.operation(.delete)), 200):
      return .deleted(DeleteReply(revision: revision, count: json["deletedCount"]?.unsigned ?? 0))
    case (.command, 412): return .failure(Failure(.conditionFailed, detail: revision.rawValue))
    case (.command, _) where json["code"] == .string("\(ErrorCode.storageQuotaExceeded)"):
      return .failure(Failure(.storageQuotaExceeded))
    default: return nil
    }
  }

  /// Whether the request may have taken effect, which is assumed unless the response rules it out.
  var mayHaveExecuted: Bool { json["outcome"] != .string("notExecuted") }
}

extension KeyValue {
  init?(_ json: JSON) {
    guard let key = json["key"]?.bytes, let value = json["value"]?.bytes,
      let created = json["createRevision"]?.unsigned, let modified = json["revision"]?.unsigned,
      let version = json["version"]?.unsigned
    else { return nil }
    self.init(
      key: key,
      value: value,
      revisions: (Revision(created), Revision(modified)),
      version: version,
      lease: json["lease"]?.unsigned ?? 0
    )
  }
}

/// Serializes HTTP/1.1 requests.
enum HTTPText {
  static let crlf = "\r\n"

  /// Serializes a single-key call, or returns `nil` if it has no HTTP equivalent.
  static func request(for kind: CallKind, key uuid: String?, isChunked: Bool) -> [UInt8]? {
    switch kind {
    case .query(let level, .get(let get)):
      let local = level == .serializable ? "?local" : ""
      return serialize("GET", "/v1/entries/" + String(decoding: get.key, as: UTF8.self) + local, [])
    case .command(.operation(.put(let put))):
      guard let headers = headers(for: put.options.condition) else { return nil }
      return serialize(
        "PUT",
        path(of: put.key),
        headers + idempotencyHeaders(uuid),
        body: put.value,
        isChunked
      )
    case .command(.operation(.delete(let delete))):
      return serialize("DELETE", path(of: delete.key), idempotencyHeaders(uuid))
    default: return nil
    }
  }

  private static func path(of key: [UInt8]) -> String {
    "/v1/keys/" + String(decoding: key, as: UTF8.self)
  }

  private static func idempotencyHeaders(_ uuid: String?) -> [String] {
    uuid.map { ["Idempotency-Key: \($0)"] } ?? []
  }

  private static func headers(for condition: Condition?) -> [String]? {
    switch condition {
    case nil: []
    case .absent: ["If-None-Match: *"]
    case .present: ["If-Match: *"]
    default: nil
    }
  }

  static func serialize(
    _ method: String,
    _ target: String,
    _ headers: [String],
    body: [UInt8]? = nil,
    _ isChunked: Bool = false
  ) -> [UInt8] {
    var lines = ["\(method) \(target) HTTP/1.1", "Host: localhost"] + headers
    guard let body else { return Array((lines.joined(separator: crlf) + crlf + crlf).utf8) }
    lines.append(isChunked ? "Transfer-Encoding: chunked" : "Content-Length: \(body.count)")
    let head = Array((lines.joined(separator: crlf) + crlf + crlf).utf8)
    guard isChunked else { return head + body }
    let half = body.count / 2
    let chunks = [body[..<half], body[half...]].filter { !$0.isEmpty }.map { chunk in
      let size = [UInt8]("\(String(chunk.count, radix: 16))\(crlf)".utf8)
      return size + [UInt8](chunk) + [UInt8](crlf.utf8)
    }
    return head + chunks.joined() + Array("0\r\n\r\n".utf8)
  }

  /// Invalid or ambiguous requests that the server must reject.
  static let malformedRequests: [String] = [
    "GET / HTTP/9.9\r\nHost: localhost\r\n\r\n", "GET  /\r\n\r\n", "HEAD\r\n\r\n",
    """
    PUT /v1/keys/x HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab
    """,
    "PUT /v1/keys/x HTTP/1.1\r\nHost : localhost\r\n\r\n",
    "PUT /v1/keys/x HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
    "PUT /v1/keys/x HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999999999\r\n\r\n",
    "POST /v1/txn HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n{\"",
    "DELETE /v1/keys/ HTTP/1.1\r\nHost: localhost\r\n\r\n",
    "GET /v1/keys/x?colour=red HTTP/1.1\r\nHost: localhost\r\n\r\n",
    "GET /v1/status HTTP/1.1\r\nHost: evil.example\r\n\r\n",
    "GET /\(String(repeating: "a", count: 20_000)) HTTP/1.1\r\nHost: localhost\r\n\r\n",
  ]

  /// A request whose header section is never terminated.
  static let unterminatedRequest =
    "GET / HTTP/1.1\r\nHost: localhost\r\nX: " + String(repeating: "a", count: 9000)
}

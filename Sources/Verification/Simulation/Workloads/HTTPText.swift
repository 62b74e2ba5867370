import RoostBase
import RoostClientCore
import RoostWire

/// A response of HTTP/1.1, as a client without a library takes it apart.
struct ParsedHTTPResponse {
  let status: Int
  /// Header fields by their names in small letters.
  let fields: [String: String]
  var body: [UInt8] = []

  /// Takes a whole response from the front of what has come; nil while a part is missing.
  static func next(in input: inout [UInt8]) -> ParsedHTTPResponse? {
    var rest = input
    guard var answer = head(in: &rest) else { return nil }
    let length = answer.fields["content-length"].flatMap { Int($0) } ?? 0
    guard rest.count >= length else { return nil }
    answer.body = Array(rest.prefix(length))
    input = Array(rest.dropFirst(length))
    return answer
  }

  /// Takes the head of a response from the front.
  static func head(in input: inout [UInt8]) -> ParsedHTTPResponse? {
    guard let end = input.firstRange(of: Array("\r\n\r\n".utf8)) else { return nil }
    let lines = String(decoding: input[..<end.lowerBound], as: UTF8.self).split(separator: "\r\n")
    input.removeSubrange(..<end.upperBound)
    var fields: [String: String] = [:]
    for line in lines.dropFirst() {
      guard let colon = line.firstIndex(of: ":") else { continue }
      fields[line[..<colon].lowercased()] = String(line[colon...].dropFirst(2))
    }
    let words = (lines.first ?? "").split(separator: " ")
    return ParsedHTTPResponse(status: words.count > 1 ? Int(words[1]) ?? 0 : 0, fields: fields)
  }

  var json: JSON { (try? JSON(decoding: body)) ?? .null }

  /// What the response says of a call; nil if it says that the call was not done, or maybe not.
  func reply(to kind: CallKind) -> Reply? {
    let json = json
    let revision = Revision(json["revision"]?.unsigned ?? 0)
    switch (kind, status) {
    case (.query, 200):
      guard let entry = KeyValue(json), let read = fields["roost-store-revision"] else {
        return nil
      }
      return .value(revision: Revision(UInt64(read) ?? 0), entry)
    case (.query, 404) where json["revision"] != nil: return .value(revision: revision, nil)
    case (.command(.operation(.put)), 200):
      return .written(Written(revision: revision, version: json["version"]?.unsigned ?? 0))
    case (.command(.operation(.delete)), 200):
      return .deleted(Deleted(revision: revision, count: json["deleted"]?.unsigned ?? 0))
    case (.command, 412): return .failure(Failure(.conditionFailed, detail: revision.rawValue))
    default: return nil
    }
  }

  /// Whether the request may have had an effect; true also if the response does not say.
  var mayHaveHappened: Bool { json["done"] != .text("no") }
}

extension KeyValue {
  init?(_ json: JSON) {
    guard let key = json["key"]?.bytes, let value = json["value"]?.bytes,
      let created = json["created"]?.unsigned, let modified = json["revision"]?.unsigned,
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

/// Requests as text.
enum HTTPText {
  static let end = "\r\n"

  /// A call on one key; nil if HTTP has no path for it.
  static func request(for kind: CallKind, key uuid: String?, isChunked: Bool) -> [UInt8]? {
    switch kind {
    case .query(let level, .get(let get)):
      let local = level == .serializable ? "&local" : ""
      return head("GET", "\(path(of: get.key))?json\(local)", [])
    case .command(.operation(.put(let put))):
      guard let fields = fields(for: put.options.condition) else { return nil }
      return head("PUT", path(of: put.key), fields + name(uuid), body: put.value, isChunked)
    case .command(.operation(.delete(let delete))):
      return head("DELETE", path(of: delete.key), name(uuid))
    default: return nil
    }
  }

  private static func path(of key: [UInt8]) -> String {
    "/v1/keys/" + String(decoding: key, as: UTF8.self)
  }

  private static func name(_ uuid: String?) -> [String] {
    uuid.map { ["Idempotency-Key: \($0)"] } ?? []
  }

  private static func fields(for condition: Condition?) -> [String]? {
    switch condition {
    case nil: []
    case .absent: ["If-None-Match: *"]
    case .present: ["If-Match: *"]
    case .version(let version): ["If-Match: \(version)"]
    default: nil
    }
  }

  static func head(
    _ method: String,
    _ target: String,
    _ fields: [String],
    body: [UInt8]? = nil,
    _ isChunked: Bool = false
  ) -> [UInt8] {
    var lines = ["\(method) \(target) HTTP/1.1", "Host: localhost"] + fields
    guard let body else { return Array((lines.joined(separator: end) + end + end).utf8) }
    lines.append(isChunked ? "Transfer-Encoding: chunked" : "Content-Length: \(body.count)")
    let head = Array((lines.joined(separator: end) + end + end).utf8)
    guard isChunked else { return head + body }
    let half = body.count / 2
    let chunks = [body[..<half], body[half...]].filter { !$0.isEmpty }.map { chunk in
      let size = [UInt8]("\(String(chunk.count, radix: 16))\(end)".utf8)
      return size + [UInt8](chunk) + [UInt8](end.utf8)
    }
    return head + chunks.joined() + Array("0\r\n\r\n".utf8)
  }

  /// What no server can make sense of, or what two could read in two ways.
  static let malformed: [String] = [
    "GET / HTTP/9.9\r\nHost: localhost\r\n\r\n", "GET  /\r\n\r\n", "HEAD\r\n\r\n",
    "PUT /v1/keys/x HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab",
    "PUT /v1/keys/x HTTP/1.1\r\nHost : localhost\r\n\r\n",
    "PUT /v1/keys/x HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
    "PUT /v1/keys/x HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999999999\r\n\r\n",
    "POST /v1/txn HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n{\"",
    "DELETE /v1/keys/ HTTP/1.1\r\nHost: localhost\r\n\r\n",
    "GET /v1/keys/x?colour=red HTTP/1.1\r\nHost: localhost\r\n\r\n",
    "GET /v1/status HTTP/1.1\r\nHost: evil.example\r\n\r\n",
    "GET /\(String(repeating: "a", count: 20_000)) HTTP/1.1\r\nHost: localhost\r\n\r\n",
  ]

  /// A request whose head never ends.
  static let endless =
    "GET / HTTP/1.1\r\nHost: localhost\r\nX: " + String(repeating: "a", count: 9000)
}

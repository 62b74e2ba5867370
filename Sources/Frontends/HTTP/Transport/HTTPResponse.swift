package import RoostBase

/// What a client gets for a request.
package struct HTTPResponse: Equatable, Sendable {
  struct Field: Equatable, Sendable {
    let name: String
    let value: String

    init(_ name: String, _ value: String) {
      self.name = name
      self.value = value
    }
  }

  var status = HTTPStatus.ok
  var fields: [Field] = []
  var body: [UInt8] = []

  init(_ status: HTTPStatus = .ok, type: String? = nil, body: [UInt8] = []) {
    self.status = status
    self.body = body
    if let type { fields.append(Field("Content-Type", type)) }
  }

  /// One line of JSON.
  package init(_ status: HTTPStatus = .ok, json: JSON) {
    self.init(status, type: "application/json", body: json.encoded() + [10])
  }

  /// Lines of text.
  init(_ status: HTTPStatus = .ok, text: String) {
    self.init(status, type: "text/plain; charset=utf-8", body: Array(text.utf8))
  }

  init(_ refusal: HTTPError) {
    self.init(refusal.status, json: refusal.json)
    if refusal.status == .unauthorized { fields.append(Field("WWW-Authenticate", "Bearer")) }
    if refusal.status == .unavailable { fields.append(Field("Retry-After", "1")) }
  }

  /// Appends the response; of one that a HEAD asked for, everything but the body.
  func encode(into output: inout [UInt8], isPersistent: Bool, withoutBody: Bool = false) {
    encodeHead(into: &output, isPersistent: isPersistent)
    if status != .noContent, status != .notModified {
      output += "Content-Length: \(body.count)\r\n".utf8
    }
    output += "\r\n".utf8
    if !withoutBody { output += body }
  }

  /// Appends the head of a response whose body ends with the connection.
  func encodeStream(into output: inout [UInt8]) {
    encodeHead(into: &output, isPersistent: false)
    output += "\r\n".utf8
  }

  /// Appends the head of a response whose body comes in chunks.
  func encodeChunked(into output: inout [UInt8], isPersistent: Bool) {
    encodeHead(into: &output, isPersistent: isPersistent)
    output += "Transfer-Encoding: chunked\r\n\r\n".utf8
  }

  private func encodeHead(into output: inout [UInt8], isPersistent: Bool) {
    output += "HTTP/1.1 \(status.rawValue) \(status.reason)\r\n".utf8
    for field in fields { output += "\(field.name): \(field.value)\r\n".utf8 }
    // Values are anyone's: no browser may take one for a page or a script.
    output += "X-Content-Type-Options: nosniff\r\n".utf8
    if !fields.contains(where: { $0.name == "Cache-Control" }) {
      output += "Cache-Control: no-store\r\n".utf8
    }
    if !isPersistent { output += "Connection: close\r\n".utf8 }
  }
}

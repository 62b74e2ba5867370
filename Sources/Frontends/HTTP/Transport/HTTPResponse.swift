package import RoostBase

/// The status, headers, and body of an HTTP response.
package struct HTTPResponse: Equatable, Sendable {
  struct Header: Equatable, Sendable {
    let name: String
    let value: String

    init(_ name: String, _ value: String) {
      self.name = name
      self.value = value
    }
  }

  var status = HTTPStatus.ok
  var headers: [Header] = []
  var body: HTTPBody

  init(_ status: HTTPStatus = .ok, type: String? = nil, body: [UInt8] = []) {
    self.status = status
    self.body = HTTPBody(body)
    if let type { headers.append(Header("Content-Type", type)) }
  }

  /// Creates a response whose body is one line of JSON.
  package init(_ status: HTTPStatus = .ok, json: JSON) {
    self.init(status, type: "application/json")
    body = HTTPBody(json, suffix: "\n")
  }

  /// Creates a response whose body is a JSON object, without the fields that are `nil`.
  init(fields: (name: String, value: JSON?)...) {
    self.init(json: .object(fields.compactMap { name, value in value.map { .init(name, $0) } }))
  }

  /// Creates a response whose body is JSON that has already been encoded.
  package init(encodedJSON: [UInt8]) { self.init(type: "application/json", body: encodedJSON) }

  /// Creates a plain text response.
  init(_ status: HTTPStatus = .ok, text: String) {
    self.init(status, type: "text/plain; charset=utf-8", body: Array(text.utf8))
  }

  init(_ error: HTTPError) {
    self.init(error.status, json: error.json)
    if error.status == .unauthorized { headers.append(Header("WWW-Authenticate", "Bearer")) }
    if let methods = error.allowedMethods { headers.append(Header("Allow", methods)) }
    if error.status == .unavailable { headers.append(Header("Retry-After", "1")) }
  }

  /// Appends the head of a response whose body has a known length.
  func encodeFixedLength(into output: inout [UInt8], isPersistent: Bool) {
    encodeHead(into: &output, isPersistent: isPersistent)
    if status != .noContent, status != .notModified {
      output += "Content-Length: \(body.byteCount)\r\n".utf8
    }
    output += "\r\n".utf8
  }

  /// Appends the head of a response whose body ends when the connection closes.
  func encodeStream(into output: inout [UInt8]) {
    encodeStreamHead(into: &output, isPersistent: false)
    output += "\r\n".utf8
  }

  /// Appends the head of a chunked response.
  func encodeChunked(into output: inout [UInt8], isPersistent: Bool) {
    encodeStreamHead(into: &output, isPersistent: isPersistent)
    output += "Transfer-Encoding: chunked\r\n\r\n".utf8
  }

  private func encodeStreamHead(into output: inout [UInt8], isPersistent: Bool) {
    encodeHead(into: &output, isPersistent: isPersistent)
    // By default, nginx holds a response back until it fills a buffer.
    output += "X-Accel-Buffering: no\r\n".utf8
  }

  private func encodeHead(into output: inout [UInt8], isPersistent: Bool) {
    output += "HTTP/1.1 \(status.rawValue) \(status.reasonPhrase)\r\n".utf8
    for header in headers { output += "\(header.name): \(header.value)\r\n".utf8 }
    // Stored values are untrusted, so stop browsers from sniffing them as HTML or JavaScript.
    output += "X-Content-Type-Options: nosniff\r\n".utf8
    output += "Cache-Control: no-store\r\n".utf8
    if !isPersistent { output += "Connection: close\r\n".utf8 }
  }
}

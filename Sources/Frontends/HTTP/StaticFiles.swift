import RoostCAssets

/// The OpenAPI document, and the dashboard, which fetches all of its data from this node.
enum StaticFiles {
  /// The Content Security Policy, which allows only this node's scripts, styles, and API.
  ///
  /// Keys and values are untrusted. Trusted Types make the browser refuse to parse a string as
  /// HTML, and `nosniff` keeps it from running a stored value, which is never served as a script.
  private static let contentSecurityPolicy = [
    "default-src 'none'", "script-src 'self'", "style-src 'self'", "img-src 'self'",
    "connect-src 'self'", "base-uri 'none'", "form-action 'none'", "frame-ancestors 'none'",
    "require-trusted-types-for 'script'", "trusted-types 'none'",
  ].joined(separator: "; ")

  private static let contentTypes: [Substring: String] = [
    "html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml",
    "json": "application/json",
  ]
  private static let paths = ["index.html": "/", "openapi.json": "/v1/openapi.json"]

  /// The response for each file in `Sources/Frontends/CAssets/Assets`, by request path.
  static let responses: [[UInt8]: HTTPResponse] = {
    var responses: [[UInt8]: HTTPResponse] = [:]
    for index in 0..<roost_asset_count() {
      // SAFETY: For a valid index, both functions return a static NUL-terminated string.
      let name = unsafe String(cString: roost_asset_name(index))
      let text = unsafe String(cString: roost_asset_text(index))
      let path = paths[name] ?? "/dashboard/" + name
      responses[Array(path.utf8)] = makeResponse(name: name, text: text)
    }
    return responses
  }()

  private static func makeResponse(name: String, text: String) -> HTTPResponse {
    guard let type = name.split(separator: ".").last.flatMap({ contentTypes[$0] }) else {
      preconditionFailure("embedded file \(name) has an unknown extension")
    }
    var response = HTTPResponse(type: type + "; charset=utf-8", body: Array(text.utf8))
    response.headers += [
      .init("Content-Security-Policy", contentSecurityPolicy),
      .init("Referrer-Policy", "no-referrer"),
    ]
    return response
  }
}

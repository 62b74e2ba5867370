import RoostBase
import RoostCPage

/// The single-file dashboard served at `/`, which fetches all of its data from this node.
enum DashboardPage {
  /// The contents of `Sources/Frontends/CPage/page.html`.
  private static let html: [UInt8] = {
    // SAFETY: The pointer refers to a static constant array of `roost_page_byte_count()` bytes.
    unsafe [UInt8](
      UnsafeBufferPointer(start: roost_page_start(), count: roost_page_byte_count())
    )
  }()

  static let response: HTTPResponse = {
    var response = HTTPResponse(type: "text/html; charset=utf-8", body: html)
    response.headers += [
      .init("Content-Security-Policy", contentSecurityPolicy),
      .init("Referrer-Policy", "no-referrer"),
    ]
    return response
  }()

  /// The Content Security Policy, which allows only the page's own script and same-origin requests.
  ///
  /// Keys and values are untrusted. The script is pinned by its hash, so injected code can't run
  /// even if the page accidentally renders a value as HTML.
  private static var contentSecurityPolicy: String {
    let scriptHash = SHA256.hash(html[scriptRange])
    return [
      "default-src 'none'", "script-src 'sha256-\(Base64.encode(scriptHash))'",
      "style-src 'unsafe-inline'", "connect-src 'self'", "img-src data:", "base-uri 'none'",
      "form-action 'none'", "frame-ancestors 'none'",
    ].joined(separator: "; ")
  }

  private static var scriptRange: Range<Int> {
    guard let start = html.firstRange(of: Array("<script>".utf8))?.upperBound,
      let end = html[start...].firstRange(of: Array("</script>".utf8))?.lowerBound
    else { preconditionFailure("page.html is missing its <script> element") }
    return start..<end
  }
}

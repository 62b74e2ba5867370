import RoostBase
import RoostCPage

/// The page that browsers get at `/`: one file, which asks this node for everything that it shows.
enum DashboardPage {
  /// The file as it lies in `Sources/Frontends/CPage/page.html`.
  private static let file: [UInt8] = {
    // SAFETY: the bytes are a constant of the program, as many as it says.
    unsafe [UInt8](
      UnsafeBufferPointer(start: roost_page_start(), count: roost_page_byte_count())
    )
  }()

  static let response: HTTPResponse = {
    var response = HTTPResponse(type: "text/html; charset=utf-8", body: file)
    response.fields += [
      .init("Content-Security-Policy", policy),
      .init("Referrer-Policy", "no-referrer"),
    ]
    return response
  }()

  /// What the page may do: run its one script, which is known by its hash, and ask the node that it came from.
  ///
  /// Keys and values are anyone's. Even if the page made markup of one by mistake, nothing in it would run.
  private static var policy: String {
    let script = SHA256.hash(file[scriptRange])
    return [
      "default-src 'none'", "script-src 'sha256-\(Base64.encode(script))'",
      "style-src 'unsafe-inline'", "connect-src 'self'", "img-src data:", "base-uri 'none'",
      "form-action 'none'", "frame-ancestors 'none'",
    ].joined(separator: "; ")
  }

  private static var scriptRange: Range<Int> {
    guard let start = file.firstRange(of: Array("<script>".utf8))?.upperBound,
      let end = file[start...].firstRange(of: Array("</script>".utf8))?.lowerBound
    else { preconditionFailure("the page has one script") }
    return start..<end
  }
}

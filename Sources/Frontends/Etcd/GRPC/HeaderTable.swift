/// An HTTP/2 header name and value.
package struct HeaderField: Hashable, Sendable {
  /// The upper bound on the ratio of a field's memory to its ``byteCount``.
  static let memoryFactor = 4

  package let name: [UInt8]
  package let value: [UInt8]

  package init(name: [UInt8], value: [UInt8]) {
    self.name = name
    self.value = value
  }

  package init(_ name: String, _ value: String = "") {
    self.init(name: Array(name.utf8), value: Array(value.utf8))
  }

  /// The field's size for table and list limits, including overhead (RFC 7541, section 4.1).
  var byteCount: Int { name.count + value.count + 32 }
}

/// The HPACK static and dynamic tables, which share one index space.
struct HeaderTable: Sendable {
  /// The largest dynamic table size that the peer may request.
  static let byteLimit = 4096

  /// The dynamic table, oldest entry first, which is the reverse of HPACK index order.
  private var dynamicEntries: [HeaderField] = []
  private(set) var byteCount = 0
  private var limit = HeaderTable.byteLimit

  /// The field at a one-based index, or `nil` if the index is out of range.
  subscript(index: Int) -> HeaderField? {
    let staticCount = Self.staticEntries.count
    if (1...staticCount).contains(index) { return Self.staticEntries[index - 1] }
    let dynamicIndex = dynamicEntries.count - (index - staticCount)
    return index > staticCount && dynamicIndex >= 0 ? dynamicEntries[dynamicIndex] : nil
  }

  mutating func insert(_ field: HeaderField) {
    dynamicEntries.append(field)
    byteCount += field.byteCount
    evict()
  }

  /// Resizes the dynamic table, or returns `false` if the size exceeds ``byteLimit``.
  mutating func resize(to byteCount: Int) -> Bool {
    guard byteCount <= Self.byteLimit else { return false }
    limit = byteCount
    evict()
    return true
  }

  private mutating func evict() {
    var count = 0
    while byteCount > limit, count < dynamicEntries.count {
      byteCount -= dynamicEntries[count].byteCount
      count += 1
    }
    if count > 0 { dynamicEntries.removeFirst(count) }
  }

  /// The static table from RFC 7541, appendix A.
  private static let staticEntries: [HeaderField] = [
    HeaderField(":authority"),
    HeaderField(":method", "GET"),
    HeaderField(":method", "POST"),
    HeaderField(":path", "/"),
    HeaderField(":path", "/index.html"),
    HeaderField(":scheme", "http"),
    HeaderField(":scheme", "https"),
    HeaderField(":status", "200"),
    HeaderField(":status", "204"),
    HeaderField(":status", "206"),
    HeaderField(":status", "304"),
    HeaderField(":status", "400"),
    HeaderField(":status", "404"),
    HeaderField(":status", "500"),
    HeaderField("accept-charset"),
    HeaderField("accept-encoding", "gzip, deflate"),
    HeaderField("accept-language"),
    HeaderField("accept-ranges"),
    HeaderField("accept"),
    HeaderField("access-control-allow-origin"),
    HeaderField("age"),
    HeaderField("allow"),
    HeaderField("authorization"),
    HeaderField("cache-control"),
    HeaderField("content-disposition"),
    HeaderField("content-encoding"),
    HeaderField("content-language"),
    HeaderField("content-length"),
    HeaderField("content-location"),
    HeaderField("content-range"),
    HeaderField("content-type"),
    HeaderField("cookie"),
    HeaderField("date"),
    HeaderField("etag"),
    HeaderField("expect"),
    HeaderField("expires"),
    HeaderField("from"),
    HeaderField("host"),
    HeaderField("if-match"),
    HeaderField("if-modified-since"),
    HeaderField("if-none-match"),
    HeaderField("if-range"),
    HeaderField("if-unmodified-since"),
    HeaderField("last-modified"),
    HeaderField("link"),
    HeaderField("location"),
    HeaderField("max-forwards"),
    HeaderField("proxy-authenticate"),
    HeaderField("proxy-authorization"),
    HeaderField("range"),
    HeaderField("referer"),
    HeaderField("refresh"),
    HeaderField("retry-after"),
    HeaderField("server"),
    HeaderField("set-cookie"),
    HeaderField("strict-transport-security"),
    HeaderField("transfer-encoding"),
    HeaderField("user-agent"),
    HeaderField("vary"),
    HeaderField("via"),
    HeaderField("www-authenticate"),
  ]
}

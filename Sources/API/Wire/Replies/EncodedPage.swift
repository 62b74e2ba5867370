package import RoostBase

/// A ``Page`` or a single value whose entries stay in the encoded reply instead of being copied.
package struct EncodedPage: Sendable {
  /// A ``KeyValue`` whose key and value are ranges of the reply.
  package struct Entry: Sendable {
    package let key: Range<Int>
    package let value: Range<Int>
    package let created: Revision
    package let modified: Revision
    package let version: UInt64
    package let lease: UInt64

    /// Consumes an entry from `input`, which is the rest of a reply of `end` bytes.
    fileprivate init(decoding input: inout Span<UInt8>, end: Int) throws(WireError) {
      let keyByteCount = Int(try input.read(UInt16.self))
      key = try input.readRange(keyByteCount, end: end)
      let valueByteCount = Int(try input.read(UInt32.self))
      value = try input.readRange(valueByteCount, end: end)
      created = try Revision(decoding: &input)
      modified = try Revision(decoding: &input)
      version = try input.read()
      lease = try input.read()
    }

    /// Returns a copy of the entry that doesn't depend on the reply.
    package func copied(from reply: borrowing Span<UInt8>) -> KeyValue {
      KeyValue(
        key: reply.extracting(key).copied(),
        value: reply.extracting(value).copied(),
        revisions: (created, modified),
        version: version,
        lease: lease
      )
    }
  }

  package let revision: Revision
  /// The cursor for the next page, or `nil` if this is the last page.
  package private(set) var next: [UInt8]?

  /// Decodes a value or a page, and calls `visit` with each of its entries.
  package init(
    decodingAll reply: borrowing Span<UInt8>,
    _ visit: (Entry) -> Void
  ) throws(WireError) {
    var input = reply.extracting(...)
    let code = try input.read(UInt16.self)
    let kind = ReplyKind(rawValue: try input.read())
    guard code == 0, kind == .value || kind == .page else { throw .invalid("reply kind") }
    revision = try Revision(decoding: &input)
    let entryCount: UInt32
    if kind == .value {
      entryCount = try input.readFlag("presence") ? 1 : 0
    } else {
      _ = try input.read(UInt64.self)
      next = try input.readPageCursor()
      entryCount = try input.read()
    }
    for _ in 0..<entryCount { visit(try Entry(decoding: &input, end: reply.count)) }
    try input.expectEnd()
  }
}

extension Span<UInt8> {
  /// Consumes bytes and returns their range in a buffer of `end` bytes that ends with this span.
  package mutating func readRange(_ byteCount: Int, end: Int) throws(WireError) -> Range<Int> {
    guard byteCount <= count else { throw .truncated(needed: byteCount, available: count) }
    let start = end - count
    self = extracting(droppingFirst: byteCount)
    return start..<(start + byteCount)
  }
}

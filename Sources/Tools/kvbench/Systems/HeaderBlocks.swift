/// A minimal HPACK encoder for gRPC request headers.
///
/// The first use of a header is sent as a literal with incremental indexing and no Huffman coding.
/// Later uses refer to its dynamic table index, as a typical client would.
struct HeaderBlocks {
  /// The dynamic table entries in insertion order.
  private var dynamicTable: [String] = []

  /// Returns the encoded header block for a call to `path`.
  mutating func block(path: String) -> [UInt8] {
    // The static table entries for `:method: POST` and `:scheme: http`.
    var block: [UInt8] = [0x83, 0x86]
    append(":path", path, staticName: 4, to: &block)
    append(":authority", "localhost", staticName: 1, to: &block)
    append("content-type", "application/grpc", staticName: 31, to: &block)
    append("te", "trailers", staticName: nil, to: &block)
    return block
  }

  private mutating func append(
    _ name: String,
    _ value: String,
    staticName: UInt8?,
    to block: inout [UInt8]
  ) {
    let entry = name + "\0" + value
    if let offset = dynamicTable.firstIndex(of: entry) {
      // The newest entry has index 62, immediately after the static table.
      let index = 62 + dynamicTable.count - 1 - offset
      precondition(index < 127, "HPACK index must be less than 127")
      block.append(0x80 | UInt8(index))
      return
    }
    block.append(0x40 | (staticName ?? 0))
    if staticName == nil { Self.append(text: name, to: &block) }
    Self.append(text: value, to: &block)
    dynamicTable.append(entry)
  }

  private static func append(text: String, to block: inout [UInt8]) {
    precondition(text.utf8.count < 127, "header name or value must be shorter than 127 bytes")
    block.append(UInt8(text.utf8.count))
    block.append(contentsOf: text.utf8)
  }
}

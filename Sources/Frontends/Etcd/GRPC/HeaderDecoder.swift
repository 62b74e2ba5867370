import RoostBase

/// An HPACK decoder (RFC 7541).
///
/// Header blocks must be decoded in the order they arrive.
package struct HeaderDecoder: Sendable {
  /// A malformed header block, which is fatal because later blocks depend on the decoder's state.
  package struct CompressionError: Error, Equatable, Sendable {
    package init() {}
  }

  private var table = HeaderTable()
  /// The previous block and its decoded fields, if the block contained only indexed fields.
  ///
  /// Most clients send the same block with every call. Any block that could modify the dynamic
  /// table clears this cache.
  private var cache: (block: [UInt8], fields: [HeaderField]) = ([], [])
  /// The maximum decoded size of a header list, as calculated in RFC 7541.
  private let maxListSize: Int

  package init(maxListSize: Int) { self.maxListSize = maxListSize }

  /// The memory of the table and of the cache, whose fields share the table's storage.
  var retainedByteCount: Int {
    HeaderField.memoryFactor * table.byteCount + 32 * cache.block.count
  }

  /// Decodes a header block, or returns `nil` if its fields exceed the size limit.
  ///
  /// An oversized block still updates the dynamic table, so later blocks remain decodable.
  package mutating func decode(
    _ block: borrowing Span<UInt8>
  ) throws(CompressionError) -> [HeaderField]? {
    if block.matches(cache.block) { return cache.fields }
    var isFullyIndexed = true
    var input = block.extracting(...)
    var fields: [HeaderField] = []
    fields.reserveCapacity(12)
    var byteCount = 0
    while let firstByte = input.first {
      isFullyIndexed = isFullyIndexed && firstByte & 0x80 != 0
      guard let field = try decodeField(firstByte, &input, isFirst: fields.isEmpty) else {
        continue
      }
      byteCount += field.byteCount
      if byteCount <= maxListSize { fields.append(field) }
    }
    let isWithinLimit = byteCount <= maxListSize
    cache = isFullyIndexed && isWithinLimit ? (block.copied(), fields) : ([], [])
    return isWithinLimit ? fields : nil
  }

  /// Decodes the next field, or returns `nil` after applying a dynamic table size update.
  private mutating func decodeField(
    _ firstByte: UInt8,
    _ input: inout Span<UInt8>,
    isFirst: Bool
  ) throws(CompressionError) -> HeaderField? {
    if firstByte & 0x80 != 0 {
      guard let field = table[try Self.readInteger(prefixBits: 7, &input)] else {
        throw CompressionError()
      }
      return field
    }
    if firstByte & 0xE0 == 0x20 {
      guard isFirst, table.resize(to: try Self.readInteger(prefixBits: 5, &input)) else {
        throw CompressionError()
      }
      return nil
    }
    // Add a literal to the dynamic table if its leading bits are 01, but not 0000 or 0001.
    let shouldIndex = firstByte & 0x40 != 0
    let nameIndex = try Self.readInteger(prefixBits: shouldIndex ? 6 : 4, &input)
    let name: [UInt8]
    if nameIndex == 0 {
      name = try Self.readString(&input)
    } else {
      guard let indexedField = table[nameIndex] else { throw CompressionError() }
      name = indexedField.name
    }
    let field = HeaderField(name: name, value: try Self.readString(&input))
    if shouldIndex { table.insert(field) }
    return field
  }

  /// Reads an integer whose prefix occupies the low bits of the first byte (RFC 7541, section 5.1).
  private static func readInteger(
    prefixBits: Int,
    _ input: inout Span<UInt8>
  ) throws(CompressionError) -> Int {
    guard let firstByte = input.first else { throw CompressionError() }
    input = input.extracting(droppingFirst: 1)
    let mask = 1 << prefixBits - 1
    var value = Int(firstByte) & mask
    guard value == mask else { return value }
    var shift = 0
    while let byte = input.first, shift <= 21 {
      input = input.extracting(droppingFirst: 1)
      value += Int(byte & 0x7F) << shift
      shift += 7
      if byte & 0x80 == 0 { return value }
    }
    throw CompressionError()
  }

  private static func readString(_ input: inout Span<UInt8>) throws(CompressionError) -> [UInt8] {
    guard let firstByte = input.first else { throw CompressionError() }
    let count = try readInteger(prefixBits: 7, &input)
    guard count <= input.count else { throw CompressionError() }
    let bytes = input.extracting(first: count)
    input = input.extracting(droppingFirst: count)
    guard firstByte & 0x80 != 0 else { return bytes.copied() }
    guard let decoded = HuffmanCode.decode(bytes) else { throw CompressionError() }
    return decoded
  }
}

extension Span<UInt8> {
  var first: UInt8? { isEmpty ? nil : self[0] }

  /// Returns whether the span is nonempty and equal to `other`.
  fileprivate func matches(_ other: [UInt8]) -> Bool {
    guard count == other.count, count > 0 else { return false }
    for index in 0..<count where self[index] != other[index] { return false }
    return true
  }
}

extension [UInt8] {
  /// Appends a literal header field without indexing, leaving the peer's dynamic table unchanged.
  package mutating func append(header name: String, _ value: some Collection<UInt8>) {
    append(0)
    append(stringLength: name.utf8.count)
    append(contentsOf: name.utf8)
    append(stringLength: value.count)
    append(contentsOf: value)
  }

  /// Appends the length prefix of a string literal that isn't Huffman-encoded.
  private mutating func append(stringLength length: Int) {
    guard length >= 127 else { return append(UInt8(length)) }
    append(127)
    append(varint: UInt64(length - 127))
  }
}

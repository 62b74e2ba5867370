import RoostBase

/// Reads compressed header blocks (RFC 7541) in the order in which they came.
package struct HeaderDecoder: Sendable {
  /// A block that can't be read; the connection has to end, since no later one can be either.
  package struct CompressionError: Error, Equatable, Sendable {
    package init() {}
  }

  private var table = HeaderTable()
  /// The last block that named all its fields by number, and what they were, while the table is as it was.
  ///
  /// Most clients send the same block with every call.
  private var last: (block: [UInt8], fields: [HeaderField]) = ([], [])
  /// What the fields of one block may take, counted as RFC 7541 does.
  private let listLimit: Int

  package init(listLimit: Int) { self.listLimit = listLimit }

  /// The fields of a block; nil if they are over the limit, and then the next block can be read all the same.
  package mutating func decode(
    _ block: borrowing Span<UInt8>
  ) throws(CompressionError) -> [HeaderField]? {
    if block.isSame(as: last.block) { return last.fields }
    var isByNumbers = true
    var rest = block.extracting(...)
    var fields: [HeaderField] = []
    fields.reserveCapacity(12)
    var byteCount = 0
    while let first = rest.first {
      isByNumbers = isByNumbers && first & 0x80 != 0
      guard let field = try next(first, &rest, isFirst: fields.isEmpty) else { continue }
      byteCount += field.byteCount
      if byteCount <= listLimit { fields.append(field) }
    }
    let isWhole = byteCount <= listLimit
    last = isByNumbers && isWhole ? (block.copied(), fields) : ([], [])
    return isWhole ? fields : nil
  }

  /// Takes one representation from the front; nil: it changed the table's size.
  private mutating func next(
    _ first: UInt8,
    _ rest: inout Span<UInt8>,
    isFirst: Bool
  ) throws(CompressionError) -> HeaderField? {
    if first & 0x80 != 0 {
      guard let field = table[try Self.number(bits: 7, &rest)] else { throw CompressionError() }
      return field
    }
    if first & 0xE0 == 0x20 {
      guard isFirst, table.resize(to: try Self.number(bits: 5, &rest)) else {
        throw CompressionError()
      }
      return nil
    }
    // With 01 in front the field is remembered, with 0000 and 0001 it is not.
    let isKept = first & 0x40 != 0
    let number = try Self.number(bits: isKept ? 6 : 4, &rest)
    let name: [UInt8]
    if number == 0 {
      name = try Self.text(&rest)
    } else {
      guard let known = table[number] else { throw CompressionError() }
      name = known.name
    }
    let field = HeaderField(name: name, value: try Self.text(&rest))
    if isKept { table.insert(field) }
    return field
  }

  /// Takes a number whose first bits are the last of a byte (RFC 7541, 5.1).
  private static func number(bits: Int, _ rest: inout Span<UInt8>) throws(CompressionError) -> Int {
    guard let first = rest.first else { throw CompressionError() }
    rest = rest.extracting(droppingFirst: 1)
    let mask = 1 << bits - 1
    var number = Int(first) & mask
    guard number == mask else { return number }
    var shift = 0
    while let byte = rest.first, shift <= 21 {
      rest = rest.extracting(droppingFirst: 1)
      number += Int(byte & 0x7F) << shift
      shift += 7
      if byte & 0x80 == 0 { return number }
    }
    throw CompressionError()
  }

  private static func text(_ rest: inout Span<UInt8>) throws(CompressionError) -> [UInt8] {
    guard let first = rest.first else { throw CompressionError() }
    let count = try number(bits: 7, &rest)
    guard count <= rest.count else { throw CompressionError() }
    let bytes = rest.extracting(first: count)
    rest = rest.extracting(droppingFirst: count)
    guard first & 0x80 != 0 else { return bytes.copied() }
    guard let text = HuffmanCode.decode(bytes) else { throw CompressionError() }
    return text
  }
}

extension Span<UInt8> {
  var first: UInt8? { isEmpty ? nil : self[0] }

  /// Whether these bytes are those of `other`, and there are any.
  fileprivate func isSame(as other: [UInt8]) -> Bool {
    guard count == other.count, count > 0 else { return false }
    for place in 0..<count where self[place] != other[place] { return false }
    return true
  }
}

extension [UInt8] {
  /// Appends a header field as it is, which changes no table on the other side.
  package mutating func append(header name: String, _ value: some Collection<UInt8>) {
    append(0)
    append(headerNumber: name.utf8.count)
    append(contentsOf: name.utf8)
    append(headerNumber: value.count)
    append(contentsOf: value)
  }

  /// Appends the length of a text that is not Huffman coded.
  private mutating func append(headerNumber number: Int) {
    guard number >= 127 else { return append(UInt8(number)) }
    append(127)
    var rest = number - 127
    while rest >= 128 {
      append(UInt8(rest & 0x7F) | 0x80)
      rest >>= 7
    }
    append(UInt8(rest))
  }
}

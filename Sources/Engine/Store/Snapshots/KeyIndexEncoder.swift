package import RoostBase
import RoostWire

/// An encoder that derives a key index from a snapshot by replacing large values with references to
/// them.
///
/// At startup, a node can load the index in a fraction of the time needed to read every value. The
/// index uses the incremental snapshot format, so ``StateDecoder`` can read it.
package struct KeyIndexEncoder: Sendable {
  /// The last log index in the snapshot.
  private let snapshot: UInt64
  private let minValueSize: Int
  /// The number of snapshot bytes processed so far.
  private var consumedByteCount: UInt64 = 0
  private var checksum = StreamHash()

  /// Creates an encoder for the given snapshot that keeps values smaller than `minValueSize`
  /// inline.
  package init(of snapshot: LogIndex, minValueSize: Int) {
    self.snapshot = snapshot.rawValue
    self.minValueSize = minValueSize
  }

  /// Converts the next ``StateEncoder`` chunk, which must contain only complete items.
  package mutating func add(_ chunk: [UInt8]) throws(WireError) -> [UInt8] {
    var output: [UInt8] = []
    output.reserveCapacity(chunk.count / 2)
    var input = chunk.span
    while !input.isEmpty {
      guard let section = SnapshotSection(rawValue: try input.read()) else {
        throw .invalid("snapshot section")
      }
      let byteCount = Int(try input.read(UInt32.self))
      guard byteCount <= input.count else {
        throw .truncated(needed: byteCount, available: input.count)
      }
      var item = input.extracting(first: byteCount)
      input = input.extracting(droppingFirst: byteCount)
      let end = consumedByteCount + UInt64(chunk.count - input.count)
      output.append(section.rawValue)
      let start = output.count
      // Rewriting a record changes its length, so this is overwritten below.
      output.append(littleEndian: UInt32(byteCount))
      try rewrite(&item, of: section, endingAt: end, to: &output)
      output.append(contentsOf: item)
      output.overwrite(at: start, littleEndian: UInt32(output.count - start - 4))
    }
    consumedByteCount += UInt64(chunk.count)
    checksum.update(with: output.span)
    return output
  }

  /// Rewrites the leading fields of an item, leaving the remainder in `item` for the caller to
  /// copy.
  private func rewrite(
    _ item: inout Span<UInt8>,
    of section: SnapshotSection,
    endingAt end: UInt64,
    to output: inout [UInt8]
  ) throws(WireError) {
    switch section {
    case .header:
      output.append(littleEndian: try item.read(UInt64.self))
      _ = try item.read(UInt32.self)
      output.append(littleEndian: StateEncoder.incrementalVersion)
    case .records:
      try rewriteRecord(&item, endingAt: end, to: &output)
    case .changes:
      output.append(littleEndian: try item.read(UInt64.self))
      let flags = try item.read(UInt8.self)
      output.append(flags)
      if flags & 1 == 0 {
        try rewriteRecord(&item, endingAt: end, to: &output)
      } else {
        output.append(short: try item.readShortBytes("key", limit: Int(UInt16.max)))
      }
      if flags & 4 != 0 { try rewriteRecord(&item, endingAt: end, to: &output) }
    case .end:
      output.append(littleEndian: try item.read(UInt64.self))
      _ = try item.read(UInt64.self)
      var checksum = checksum
      checksum.update(with: output.span)
      output.append(littleEndian: checksum.value)
    default: break
    }
  }

  private func rewriteRecord(
    _ input: inout Span<UInt8>,
    endingAt end: UInt64,
    to output: inout [UInt8]
  ) throws(WireError) {
    let start = input.extracting(...)
    let record = try RecordImage(decoding: &input)
    guard record.reference == nil, record.valueByteCount >= minValueSize else {
      return output.append(contentsOf: start.extracting(first: start.count - input.count))
    }
    let value = start.extracting(record.value)
    var checksum = CRC32C(of: start.extracting(record.key))
    checksum.update(with: value)
    output.append(contentsOf: start.extracting(first: record.key.upperBound))
    output.append(littleEndian: UInt32(record.valueByteCount) | RecordImage.referenceFlag)
    output.append(littleEndian: checksum.value)
    output.append(littleEndian: snapshot)
    output.append(littleEndian: end - UInt64(input.count) - UInt64(record.valueByteCount))
  }
}

package import RoostBase
import RoostWire

/// Makes of the chunks of a snapshot the same state without long values: in their place stands where they lie in the snapshot.
///
/// A node that starts reads these keys in a fraction of the time that all values take. They are a snapshot like one that leans on
/// earlier files (``StateDecoder``).
package struct SnapshotKeys: Sendable {
  /// By its last entry.
  private let snapshot: UInt64
  private let shortestValue: Int
  /// How many bytes of the snapshot were taken.
  private var consumedByteCount: UInt64 = 0
  private var checksum = CRC32C()

  /// Prepares for the snapshot that ends after an entry; shorter values stay.
  package init(of snapshot: LogIndex, shortestValue: Int) {
    self.snapshot = snapshot.rawValue
    self.shortestValue = shortestValue
  }

  /// Takes the next chunk, as a ``StateEncoder`` makes it: whole items.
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
      output.append(littleEndian: UInt32(0))
      try add(&item, of: section, endingAt: end, to: &output)
      output.append(contentsOf: item)
      output.overwrite(at: start, littleEndian: UInt32(output.count - start - 4))
    }
    consumedByteCount += UInt64(chunk.count)
    checksum.update(with: output.span)
    return output
  }

  /// Adds what is another in an item; the rest of it stays as it is.
  private func add(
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
      try addRecord(&item, endingAt: end, to: &output)
    case .changes:
      output.append(littleEndian: try item.read(UInt64.self))
      let flags = try item.read(UInt8.self)
      output.append(flags)
      if flags & 1 == 0 {
        try addRecord(&item, endingAt: end, to: &output)
      } else {
        output.append(short: try item.readShortBytes("key", limit: Int(UInt16.max)))
      }
      if flags & 4 != 0 { try addRecord(&item, endingAt: end, to: &output) }
    case .end:
      output.append(littleEndian: try item.read(UInt64.self))
      _ = try item.read(UInt32.self)
      var checksum = checksum
      // The item's front is no part of it.
      checksum.update(with: output.span.extracting(first: output.count - 13))
      output.append(littleEndian: checksum.value)
    default: break
    }
  }

  private func addRecord(
    _ input: inout Span<UInt8>,
    endingAt end: UInt64,
    to output: inout [UInt8]
  ) throws(WireError) {
    let start = input.extracting(...)
    let record = try RecordImage(decoding: &input)
    guard record.reference == nil, record.valueByteCount >= shortestValue else {
      return output.append(contentsOf: start.extracting(first: start.count - input.count))
    }
    let value = start.extracting(record.value)
    var checksum = CRC32C(of: start.extracting(record.key))
    checksum.update(with: value)
    output.append(contentsOf: start.extracting(first: record.key.upperBound))
    output.append(littleEndian: UInt32(record.valueByteCount) | RecordImage.referenceMark)
    output.append(littleEndian: checksum.value)
    output.append(littleEndian: snapshot)
    output.append(littleEndian: end - UInt64(input.count) - UInt64(record.valueByteCount))
  }
}

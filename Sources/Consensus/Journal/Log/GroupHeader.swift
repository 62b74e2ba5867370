import RoostBase

/// The metadata for one log write, stored in both its first and its last sector.
///
///     offset  size  field
///     0       8     number            consecutive, starting at 1
///     8       8     durable through   the last group known to be durable when this one was written
///     16      4     record bytes
///     20      4     record count
///     24      56    summary           after this group: term, vote, last term, last index,
///                                     last term and index before corruption, commit hint
///
/// A group consists of a header sector with this metadata and the first record bytes, body sectors
/// with the remaining record bytes, and a trailer sector with only this metadata. Each group starts
/// at the first block boundary after the previous group.
struct GroupHeader: Equatable {
  static let byteCount = 24 + DurableSummary.byteCount
  /// The number of record bytes that fit in the header sector.
  static let headerSectorCapacity = Sector.contentByteCount - byteCount

  var number: UInt64
  var durableThrough: UInt64
  var recordByteCount: Int
  var recordCount: Int
  var summary: DurableSummary

  /// Returns the number of sectors in a group with the given record size.
  static func sectorCount(recordByteCount: Int) -> Int {
    let bodyByteCount = max(0, recordByteCount - headerSectorCapacity)
    return 2 + (bodyByteCount + Sector.contentByteCount - 1) / Sector.contentByteCount
  }

  /// Returns the number of record bytes that fit in `byteCount` bytes, or -1 if no group fits.
  static func recordCapacity(of byteCount: Int) -> Int {
    let sectors = byteCount / Sector.byteCount
    return sectors < 2 ? -1 : headerSectorCapacity + (sectors - 2) * Sector.contentByteCount
  }

  var sectorCount: Int { Self.sectorCount(recordByteCount: recordByteCount) }
  var byteCount: Int { sectorCount * Sector.byteCount }
}

extension GroupHeader: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    number = try input.read(UInt64.self)
    durableThrough = try input.read(UInt64.self)
    recordByteCount = Int(try input.read(UInt32.self))
    recordCount = Int(try input.read(UInt32.self))
    summary = try DurableSummary(decoding: &input)
    guard durableThrough < number else { throw .invalid("group order") }
  }

  func encode(into output: inout [UInt8]) {
    output.reserveCapacity(output.count + Self.byteCount)
    output.append(littleEndian: number)
    output.append(littleEndian: durableThrough)
    output.append(littleEndian: UInt32(recordByteCount))
    output.append(littleEndian: UInt32(recordCount))
    summary.encode(into: &output)
  }
}

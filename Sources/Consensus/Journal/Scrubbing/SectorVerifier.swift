import RoostBase

/// An incremental check that part of a segment file contains only zeroed and valid sectors.
///
/// Recovery scans the space after the end of the log, so that space must be intact even though it
/// holds no live data.
struct SectorVerifier: Sendable {
  private static let chunkByteCount = 1 << 20

  private let name: String
  private let salt: SegmentSalt
  private var remaining: Range<Int>

  init(_ name: String, range: Range<Int>, salt: SegmentSalt) {
    self.name = name
    self.salt = salt
    remaining = range
  }

  var isFinished: Bool { remaining.isEmpty }

  /// Reads the next chunk from the device and returns its last corrupt sector, if any.
  mutating func verifyNextChunk(in files: any ReadableFiles) throws(DiskError) -> Corruption? {
    let chunk = remaining.prefix(Self.chunkByteCount)
    remaining = chunk.upperBound..<remaining.upperBound
    guard !chunk.isEmpty else { return nil }
    let bytes = try files.readUncached(name, at: chunk.lowerBound, byteCount: chunk.count)
    guard bytes.count == chunk.count else {
      return Corruption(
        file: name,
        byteCount: chunk.lowerBound + bytes.count,
        expected: remaining.upperBound
      )
    }
    for start in stride(from: bytes.count - Sector.byteCount, through: 0, by: -Sector.byteCount) {
      let offset = chunk.lowerBound + start
      let sector = bytes.span.extracting(start..<start + Sector.byteCount)
      if Sector.state(of: sector, at: offset / Sector.byteCount, in: salt) == .corrupt {
        return Corruption(file: name, offset: offset, reason: "checksum mismatch in unused space")
      }
    }
    return nil
  }
}

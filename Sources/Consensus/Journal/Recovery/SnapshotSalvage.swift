package import RoostBase

/// The readable parts of a snapshot file that may be damaged.
///
/// Every chunk except the last has the same size and a checksum of its own, so damage to one chunk
/// doesn't affect the others. A single flipped bit per chunk can be corrected in memory, but the
/// checksum mistakes heavier damage for one flipped bit in about one of 2,000 full chunks. The
/// caller must therefore confirm such corrections by other means.
package struct SnapshotSalvage {
  /// The file header, or `nil` if it is unreadable.
  package let header: SnapshotFileHeader?
  /// The cluster that wrote the file, or `nil` if the header is unreadable.
  package let owner: ClusterID?
  /// The encoded state, with corrections applied.
  package let payload: SnapshotFilePayload
  /// The payload ranges of the chunks that match their checksums, in order.
  package let validChunks: [Range<Int>]
  /// Whether every chunk matches its checksum.
  package let isComplete: Bool
  /// The number of flipped bits that were corrected.
  package let correctedBitCount: Int
  /// Whether any of those bits is in a chunk.
  package let hasCorrectedChunks: Bool
  private let correctedLayout: ChunkLayout

  /// Verifies every chunk of a file, calling `progress` with the bytes read and the file size.
  package init(
    _ name: String,
    in files: any ReadableFiles,
    correctsChunks: Bool,
    progress: (Int, Int) -> Void = { _, _ in }
  ) throws(JournalError) {
    let file = try Journal.mapDiskError { () throws(DiskError) in try files.open(name) }
    let fileHeader = Self.readHeader(of: file)
    let layout = ChunkLayout(of: file, startingAt: fileHeader?.byteCount)
    var correctedCount = fileHeader?.wasCorrected == true ? 1 : 0
    var flippedBits: [Int] = []
    var chunks: [Range<Int>] = []
    var number = 0
    while layout.expectedLength(ofChunk: number) > 0 {
      if let (length, bit) = layout.verify(chunk: number), correctsChunks || bit == nil {
        let start = number * layout.chunkByteCount
        chunks.append(start..<start + length)
        if let bit { flippedBits.append(bit) }
      }
      number += 1
      progress(min(layout.offset(ofChunk: number), file.byteCount), file.byteCount)
    }
    correctedCount += flippedBits.count
    header = fileHeader?.decoder.header
    owner = fileHeader?.decoder.owner
    var correctedLayout = layout
    correctedLayout.file = CorrectedFile(file, flippedBits: flippedBits)
    self.correctedLayout = correctedLayout
    payload = SnapshotFilePayload(
      correctedLayout.file,
      start: layout.start,
      chunkByteCount: layout.chunkByteCount
    )
    validChunks = chunks
    isComplete = number > 0 && chunks.count == number
    correctedBitCount = correctedCount
    hasCorrectedChunks = !flippedBits.isEmpty
  }

  /// Reads one of ``validChunks``, or returns `nil` if it no longer matches its checksum.
  package func readChunk(_ range: Range<Int>) -> [UInt8]? {
    let number = range.lowerBound / correctedLayout.chunkByteCount
    guard let chunk = correctedLayout.read(chunk: number, length: range.count), chunk.syndrome == 0
    else { return nil }
    return Array(chunk.content)
  }

  private static func readHeader(
    of file: any OpenFile
  ) -> (decoder: SnapshotDecoder, byteCount: Int, wasCorrected: Bool)? {
    let prefixByteCount = SnapshotFormat.prefixByteCount
    guard let prefix = file.read(exactly: prefixByteCount, at: 0) else { return nil }
    let length = Int(prefix.uint32(at: prefixByteCount - 4))
    guard length <= SnapshotFormat.headerLimit,
      var bytes = file.read(exactly: prefixByteCount + length + 4, at: 0)
    else { return nil }
    let end = bytes.count - 4
    let syndrome =
      CRC32C(of: bytes.span.extracting(first: end)).value ^ bytes.uint32(at: end)
    let bit = CRC32C.flippedBit(causing: syndrome, inByteCount: end)
    if let bit { bytes.flipBit(bit) }
    var decoder = SnapshotDecoder(of: nil)
    guard (try? decoder.decodeFirstItem(of: bytes)) != nil else { return nil }
    return (decoder, bytes.count, bit != nil)
  }
}

/// The positions of the chunks in a snapshot file, determined without trusting damaged fields.
private struct ChunkLayout {
  /// The largest header size to try if the header is unreadable.
  private static let maxGuessedHeaderByteCount = 4096

  var file: any OpenFile
  private(set) var start: Int
  private(set) var chunkByteCount = SnapshotFormat.chunkLimit

  /// Finds the layout, searching for the first chunk if `headerEnd` is `nil`.
  init(of file: any OpenFile, startingAt headerEnd: Int?) {
    self.file = file
    start = headerEnd ?? SnapshotFormat.prefixByteCount
    let stride = SnapshotFormat.chunkLimit + SnapshotFormat.chunkOverhead
    let candidates = start...(headerEnd ?? Self.maxGuessedHeaderByteCount)
    for candidate in candidates {
      start = candidate
      let sizes = [storedLength(at: start), storedLength(at: start + stride)]
      for (number, size) in sizes.enumerated() {
        guard let size, (1...SnapshotFormat.chunkLimit).contains(size) else { continue }
        chunkByteCount = number == 0 ? size : SnapshotFormat.chunkLimit
        if (number...1).contains(where: { syndrome(ofChunk: $0, length: size) == 0 }) { return }
      }
    }
    chunkByteCount = SnapshotFormat.chunkLimit
  }

  func offset(ofChunk number: Int) -> Int {
    start + number * (chunkByteCount + SnapshotFormat.chunkOverhead)
  }

  /// Returns a chunk's length as implied by the file size, which isn't positive past the last one.
  func expectedLength(ofChunk number: Int) -> Int {
    let contentEnd = file.byteCount - SnapshotFormat.footerByteCount - 4
    return min(chunkByteCount, contentEnd - offset(ofChunk: number) - SnapshotFormat.chunkOverhead)
  }

  /// Returns a chunk's length and the file position of its flipped bit, or `nil` if it is lost.
  func verify(chunk number: Int) -> (length: Int, flippedBit: Int?)? {
    let offset = offset(ofChunk: number)
    let length = expectedLength(ofChunk: number)
    // The file size is misleading if the footer was cut off.
    if let stored = storedLength(at: offset), stored != length, stored <= chunkByteCount,
      syndrome(ofChunk: number, length: stored) == 0
    {
      return (stored, nil)
    }
    guard let syndrome = syndrome(ofChunk: number, length: length) else { return nil }
    if syndrome == 0 { return (length, nil) }
    guard let bit = CRC32C.flippedBit(causing: syndrome, inByteCount: length) else { return nil }
    let contentStart = 8 * (offset + SnapshotFormat.chunkOverhead)
    // The checksum precedes the content.
    return (length, contentStart + (bit < 8 * length ? bit : bit - 8 * length - 32))
  }

  private func storedLength(at offset: Int) -> Int? {
    file.read(exactly: 4, at: offset).map { Int($0.uint32(at: 0)) }
  }

  private func syndrome(ofChunk number: Int, length: Int) -> UInt32? {
    read(chunk: number, length: length)?.syndrome
  }

  /// Returns a chunk's content and its stored checksum XORed with the computed one.
  func read(chunk number: Int, length: Int) -> (content: ArraySlice<UInt8>, syndrome: UInt32)? {
    let overhead = SnapshotFormat.chunkOverhead
    guard let bytes = file.read(exactly: overhead + length, at: offset(ofChunk: number)) else {
      return nil
    }
    let content = CRC32C(of: bytes.span.extracting(droppingFirst: overhead))
    let checksum = SnapshotFormat.checksum(ofChunk: UInt64(number), content, byteCount: length)
    return (bytes[overhead...], checksum ^ bytes.uint32(at: 4))
  }
}

/// A view of a file in which the given bits are inverted.
private final class CorrectedFile: OpenFile {
  private let file: any OpenFile
  private let flippedBits: [Int]

  init(_ file: any OpenFile, flippedBits: [Int]) {
    self.file = file
    self.flippedBits = flippedBits
  }

  var byteCount: Int { file.byteCount }

  func read(at offset: Int, byteCount: Int, blocking: Bool) -> [UInt8]? {
    guard var bytes = file.read(at: offset, byteCount: byteCount, blocking: blocking) else {
      return nil
    }
    for bit in flippedBits where (offset..<offset + bytes.count).contains(bit / 8) {
      bytes.flipBit(bit - 8 * offset)
    }
    return bytes
  }
}

extension OpenFile {
  fileprivate func read(exactly count: Int, at offset: Int) -> [UInt8]? {
    guard offset + count <= byteCount else { return nil }
    return read(at: offset, byteCount: count, blocking: true).flatMap {
      $0.count == count ? $0 : nil
    }
  }
}

extension [UInt8] {
  mutating func flipBit(_ bit: Int) { self[bit / 8] ^= 1 << UInt8(bit % 8) }

  /// Returns the little-endian integer at `offset`.
  func uint32(at offset: Int) -> UInt32 {
    self[offset..<offset + 4].reversed().reduce(0) { $0 << 8 | UInt32($1) }
  }
}

extension CRC32C {
  /// Returns the position of the single flipped bit that explains a checksum mismatch, if any.
  ///
  /// `syndrome` is the stored checksum XORed with the computed one. Positions from `8 * byteCount`
  /// upward are in the stored checksum. An even number of flipped bits is never mistaken for one.
  /// Random damage is, with a probability of `byteCount / 2^29`.
  static func flippedBit(causing syndrome: UInt32, inByteCount byteCount: Int) -> Int? {
    guard syndrome != 0 else { return nil }
    if syndrome.nonzeroBitCount == 1 { return 8 * byteCount + syndrome.trailingZeroBitCount }
    let polynomial: UInt32 = 0x82F6_3B78
    var register: UInt32 = 1
    var bit = 8 * byteCount
    while bit > 0 {
      bit -= 1
      register = register &>> 1 ^ (register & 1) &* polynomial
      if register == syndrome { return bit }
    }
    return nil
  }
}

package import RoostBase

/// The readable parts of a snapshot file that may be damaged.
///
/// Every chunk except the last has the same size and a checksum of its own, so damage to one chunk
/// doesn't affect the others. A single flipped bit per chunk can be corrected in memory, but the
/// checksum mistakes heavier damage for one flipped bit in about one of 2,000 full chunks. The
/// caller must therefore confirm such corrections by other means.
package struct SnapshotSalvage {
  /// A chunk that matches its checksum, possibly after a correction.
  package struct Chunk {
    /// The offset of its content in the encoded state.
    package let offset: Int
    fileprivate let number: Int
    fileprivate let length: Int
    /// The position of the flipped bit, or `nil` if the chunk is intact.
    ///
    /// Positions from `8 * length` upward are in the stored checksum rather than in the content.
    fileprivate let flippedBit: Int?
    fileprivate let syndrome: UInt32
  }

  /// The file header, or `nil` if it is unreadable.
  package let header: SnapshotFileHeader?
  /// The cluster that wrote the file, or `nil` if the header is unreadable.
  package let owner: ClusterID?
  /// The chunks that match their checksums, in order.
  package private(set) var validChunks: [Chunk] = []
  private let isHeaderCorrected: Bool
  private let files: any ReadableFiles
  private let layout: SnapshotLayout

  /// Verifies every chunk of a file, calling `progress` with the bytes read and the file size.
  package init(
    _ name: String,
    in files: any ReadableFiles,
    correctsChunks: Bool,
    progress: (Int, Int) -> Void = { _, _ in }
  ) throws(JournalError) {
    var layout = try SnapshotLayout(name, in: files)
    var bytes = (try? layout.readHeader(from: files)) ?? []
    let wasCorrected = Self.correct(header: &bytes)
    let decoded = try? SnapshotFormat.decodeHeader(bytes.span, of: nil)
    header = decoded?.header
    owner = decoded?.owner
    isHeaderCorrected = wasCorrected && decoded != nil
    layout.findChunks(startingAt: decoded == nil ? nil : bytes.count, in: files)
    self.layout = layout
    self.files = files
    for number in 0..<layout.chunkCount {
      if let chunk = salvage(chunk: number), correctsChunks || chunk.flippedBit == nil {
        validChunks.append(chunk)
      }
      progress(min(layout.offset(ofChunk: number + 1), fileByteCount), fileByteCount)
    }
  }

  package var fileByteCount: Int { layout.fileByteCount }
  /// Whether every chunk matches its checksum.
  package var isComplete: Bool { !validChunks.isEmpty && validChunks.count == layout.chunkCount }
  /// Whether a flipped bit was corrected in any chunk.
  package var hasCorrectedChunks: Bool { validChunks.contains { $0.flippedBit != nil } }
  /// The number of flipped bits that were corrected.
  package var correctedBitCount: Int {
    validChunks.count { $0.flippedBit != nil } + (isHeaderCorrected ? 1 : 0)
  }

  /// Reads a chunk again and returns its corrected content.
  ///
  /// Returns `nil` if the read fails or its checksum result differs from that of the first read.
  package func read(_ chunk: Chunk) -> [UInt8]? {
    guard let stored = try? layout.read(chunk: chunk.number, length: chunk.length, from: files),
      stored.syndrome == chunk.syndrome
    else { return nil }
    var content = stored.content
    if let bit = chunk.flippedBit, bit < 8 * content.count { content.flipBit(bit) }
    return content
  }

  /// Returns a chunk, or `nil` if it is unreadable or has more damage than one flipped bit.
  private func salvage(chunk number: Int) -> Chunk? {
    var length = layout.length(ofChunk: number)
    // The last chunk's length is derived from the file size, which gives the wrong result if the
    // footer was cut off. Prefer the stored length if the checksum confirms it.
    if let stored = try? layout.storedLength(at: layout.offset(ofChunk: number), in: files),
      stored != length, stored <= layout.chunkByteCount,
      layout.isIntact(chunk: number, length: stored, in: files)
    {
      length = stored
    }
    guard length > 0,
      let syndrome = try? layout.read(chunk: number, length: length, from: files).syndrome
    else { return nil }
    let bit = CRC32C.flippedBit(causing: syndrome, inByteCount: length)
    guard syndrome == 0 || bit != nil else { return nil }
    let offset = number * layout.chunkByteCount
    return Chunk(
      offset: offset,
      number: number,
      length: length,
      flippedBit: bit,
      syndrome: syndrome
    )
  }

  /// Corrects a single flipped bit in an encoded header, and returns whether there was one.
  private static func correct(header bytes: inout [UInt8]) -> Bool {
    guard !bytes.isEmpty else { return false }
    let end = bytes.count - 4
    let syndrome = CRC32C(of: bytes.span.extracting(first: end)).value ^ bytes.uint32(at: end)
    guard let bit = CRC32C.flippedBit(causing: syndrome, inByteCount: end) else { return false }
    bytes.flipBit(bit)
    return true
  }
}

extension SnapshotLayout {
  /// The largest header size to try if the header is unreadable.
  private static let maxGuessedHeaderByteCount = 4096

  /// Determines the offset of the first chunk and the chunk size in a file that may be damaged.
  ///
  /// A stored length is used only if a chunk's checksum confirms it. `headerEnd` is `nil` if the
  /// header is unreadable, in which case each offset up to `maxGuessedHeaderByteCount` is tried.
  fileprivate mutating func findChunks(startingAt headerEnd: Int?, in files: any ReadableFiles) {
    let stride = SnapshotFormat.chunkLimit + SnapshotFormat.chunkOverhead
    for candidate in (headerEnd ?? start)...(headerEnd ?? Self.maxGuessedHeaderByteCount) {
      start = candidate
      for number in 0...1 {
        guard let size = try? storedLength(at: start + number * stride, in: files),
          (1...SnapshotFormat.chunkLimit).contains(size)
        else { continue }
        chunkByteCount = number == 0 ? size : SnapshotFormat.chunkLimit
        if (number...1).contains(where: { isIntact(chunk: $0, length: size, in: files) }) { return }
      }
    }
    chunkByteCount = SnapshotFormat.chunkLimit
  }

  fileprivate func isIntact(chunk number: Int, length: Int, in files: any ReadableFiles) -> Bool {
    (try? read(chunk: number, length: length, from: files))?.syndrome == 0
  }
}

extension [UInt8] {
  mutating func flipBit(_ bit: Int) { self[bit / 8] ^= 1 << UInt8(bit % 8) }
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

import RoostJournal

/// A file on a simulated disk, consisting of durable contents and unsynced changes.
struct SimulatedFile: Equatable {
  static let sectorByteCount = 512

  /// A change that a crash keeps or loses atomically.
  enum Change: Equatable {
    case resize(Int)
    case sector(offset: Int, bytes: [UInt8])
  }

  private(set) var current: [UInt8] = []
  private(set) var durable: [UInt8] = []
  private(set) var unsynced: [Change] = []

  /// Writes bytes, recording one unsynced change per sector.
  mutating func write(_ bytes: [UInt8], at offset: Int) {
    if offset + bytes.count > current.count { resize(to: offset + bytes.count) }
    for change in Self.sectors(of: bytes, at: offset) {
      Self.apply(change, to: &current)
      unsynced.append(change)
    }
  }

  /// Writes bytes and syncs the file.
  mutating func writeThrough(_ bytes: [UInt8], at offset: Int) {
    sync()
    Self.apply(.sector(offset: offset, bytes: bytes), to: &current)
    Self.apply(.sector(offset: offset, bytes: bytes), to: &durable)
  }

  mutating func resize(to byteCount: Int) {
    guard byteCount != current.count else { return }
    let change = Change.resize(byteCount)
    Self.apply(change, to: &current)
    unsynced.append(change)
  }

  /// Resizes the file and fills it with zeros.
  mutating func fill(byteCount: Int) {
    // Bytes added by resizing are already zero.
    let existingSize = min(current.count, byteCount)
    resize(to: byteCount)
    for offset in stride(from: 0, to: existingSize, by: Self.sectorByteCount) {
      let end = min(byteCount, offset + Self.sectorByteCount)
      guard current[offset..<end].contains(where: { $0 != 0 }) else { continue }
      write([UInt8](repeating: 0, count: end - offset), at: offset)
    }
  }

  mutating func sync() {
    for change in unsynced { Self.apply(change, to: &durable) }
    unsynced = []
  }

  /// Simulates a power failure, keeping the unsynced changes for which `shouldKeep` returns `true`.
  mutating func crash(keeping shouldKeep: () -> Bool) {
    for change in unsynced where shouldKeep() { Self.apply(change, to: &durable) }
    unsynced = []
    current = durable
  }

  /// Corrupts a range of both the cached and the durable contents.
  mutating func corrupt(_ range: Range<Int>, _ body: (UInt8) -> UInt8) {
    for index in range.clamped(to: 0..<current.count) { current[index] = body(current[index]) }
    for index in range.clamped(to: 0..<durable.count) { durable[index] = body(durable[index]) }
  }

  /// Splits a write at sector boundaries.
  static func sectors(of bytes: [UInt8], at offset: Int) -> [Change] {
    var changes: [Change] = []
    var consumed = 0
    while consumed < bytes.count {
      let position = offset + consumed
      let end = (position / sectorByteCount + 1) * sectorByteCount
      let count = min(end - position, bytes.count - consumed)
      changes.append(.sector(offset: position, bytes: [UInt8](bytes[consumed..<consumed + count])))
      consumed += count
    }
    return changes
  }

  static func apply(_ change: Change, to content: inout [UInt8]) {
    switch change {
    case .resize(let byteCount):
      if byteCount < content.count {
        content.removeLast(content.count - byteCount)
      } else {
        content += [UInt8](repeating: 0, count: byteCount - content.count)
      }
    case .sector(let offset, let bytes):
      if offset + bytes.count > content.count { apply(.resize(offset + bytes.count), to: &content) }
      content.replaceSubrange(offset..<offset + bytes.count, with: bytes)
    }
  }
}

/// The SCAN cursors that a node keeps in its own memory because they couldn't be stored.
///
/// Clients need SCAN to find keys to delete, so it must work when no cursor can be written.
struct ScanCursorCache: Sendable {
  static let maxCount = 256

  /// The next key of each scan, by the key under which the store would hold its cursor.
  private var cursors: [(key: [UInt8], next: [UInt8])] = []

  subscript(key: [UInt8]) -> [UInt8]? { cursors.last { $0.key == key }?.next }

  /// Adds cursors, evicting the oldest ones to make room.
  mutating func insert(_ newCursors: [(key: [UInt8], next: [UInt8])]) {
    cursors = Array((cursors + newCursors).suffix(Self.maxCount))
  }
}

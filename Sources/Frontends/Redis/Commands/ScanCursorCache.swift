/// The SCAN cursors that a node keeps in its own memory because they couldn't be stored.
///
/// Clients need SCAN to find keys to delete, so it must work when no cursor can be written.
/// Each user has a separate capacity, so one user can't end another's scan.
struct ScanCursorCache: Sendable {
  struct Cursor: Sendable {
    /// The ``RedisUser/directory`` of the cursor's user.
    let directory: HashedBytes
    /// The key under which the store would hold the cursor.
    let key: [UInt8]
    /// The next key of the scan.
    let next: [UInt8]
  }

  static let maxCountPerUser = 256

  private var cursors: [HashedBytes: [Cursor]] = [:]

  subscript(key: [UInt8], of user: RedisUser) -> [UInt8]? {
    cursors[user.directory]?.last { $0.key == key }?.next
  }

  /// Adds cursors, evicting their users' oldest ones to make room.
  mutating func insert(_ newCursors: [Cursor]) {
    for cursor in newCursors {
      if cursors[cursor.directory]?.count == Self.maxCountPerUser {
        cursors[cursor.directory]?.removeFirst()
      }
      cursors[cursor.directory, default: []].append(cursor)
    }
  }
}

import RoostBase
import RoostPlatform
import RoostWire

/// A file with the token that a client shows, read again now and then: so a token can be exchanged while the client works.
struct TokenFile {
  /// How long a token is taken for the newest, nanoseconds.
  private static let refreshInterval: UInt64 = 5_000_000_000

  private let path: String
  private var readAt: Instant?

  init(_ path: String) { self.path = path }

  /// The token, if it is time to look again; a file that can't be read then changes nothing.
  mutating func next(now: Instant) -> [UInt8]? {
    if let readAt, now.nanoseconds(since: readAt) < Self.refreshInterval { return nil }
    readAt = now
    return try? Self.read(path)
  }

  /// Reads a file with one token, and perhaps spaces around it.
  static func read(_ path: String) throws -> [UInt8] {
    let limit = CommandLimits.labelByteCount
    let bytes: [UInt8]
    do throws(SystemError) {
      bytes = try WholeFile.read(Array(path.utf8), limit: limit + 16) ?? []
    } catch {
      throw ClientError(.invalid, "the token can't be read: \(error)")
    }
    let words = bytes.split { $0 <= 32 }
    guard words.count == 1, words[0].count <= limit else {
      throw ClientError(.invalid, "\(path) does not hold one token")
    }
    return Array(words[0])
  }
}

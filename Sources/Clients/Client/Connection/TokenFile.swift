import RoostBase
import RoostPlatform
import RoostWire

/// An auth token file that is reloaded periodically to support token rotation.
package struct TokenFile {
  /// The reason for not connecting to a remote host when there is a token but no TLS.
  package static let plaintextRefusal =
    "refusing to send a token to a remote host without TLS; specify the CA certificate (--tls-ca)"

  /// The interval between reloads, in nanoseconds.
  private static let refreshInterval: UInt64 = 5_000_000_000

  private let path: String
  private var lastReadAt: Instant?

  init(_ path: String) { self.path = path }

  /// Reloads the token, or returns `nil` if no reload is due or the file can't be read.
  mutating func reloadIfDue(now: Instant) -> [UInt8]? {
    if let lastReadAt, now.nanoseconds(since: lastReadAt) < Self.refreshInterval { return nil }
    lastReadAt = now
    return try? Self.read(path)
  }

  /// Reads a file that contains a single token, ignoring surrounding whitespace.
  package static func read(_ path: String) throws -> [UInt8] {
    let limit = CommandLimits.labelByteCount
    let bytes: [UInt8]
    do throws(SystemError) {
      bytes = try WholeFile.read(Array(path.utf8), limit: limit + 16) ?? []
    } catch {
      throw RoostError(.invalid, "cannot read token file: \(error)")
    }
    let tokens = bytes.split { $0 <= 32 }
    guard tokens.count == 1, tokens[0].count <= limit else {
      throw RoostError(.invalid, "\(path) must contain one token of at most \(limit) bytes")
    }
    return Array(tokens[0])
  }
}

import RoostBase
import RoostWire

/// A client protocol that a node serves in addition to the native one.
///
/// Import `RoostHTTP`, `RoostEtcd`, or `RoostRedis` to create a frontend, and add it to the node's
/// configuration. All protocols share the node's port.
public struct Frontend: Sendable {
  package let signature: ProtocolSignature
  /// The prefix of the few keys that the frontend's codecs consult too often to query them.
  ///
  /// See ``CodecContext/mirroredKeys``. Only one of a node's frontends can have such a prefix.
  package let mirroredPrefix: [UInt8]?
  package let makeCodec: @Sendable () -> any ConnectionCodec

  package init(
    _ signature: ProtocolSignature,
    mirroredPrefix: [UInt8]? = nil,
    makeCodec: @escaping @Sendable () -> any ConnectionCodec
  ) {
    self.signature = signature
    self.mirroredPrefix = mirroredPrefix
    self.makeCodec = makeCodec
  }
}

/// The protocol indicated by the first bytes of a connection.
///
/// Every protocol is detected, even if its frontend is disabled. An HTTP request is also a valid
/// series of Redis inline commands. If a node that serves only Redis didn't recognize HTTP, a web
/// page could write to that node.
package enum ProtocolSignature: String, Sendable {
  case native, tls, http, etcd, redis, unknown

  private static let prefixes: [(bytes: [UInt8], signature: Self)] =
    [
      ([UInt8(truncatingIfNeeded: Hello.magic)], .native),
      ([22], .tls),  // The content type of a handshake record.
      (Array("PRI ".utf8), .etcd),  // The HTTP/2 connection preface.
    ] + httpMethodPrefixes.map { (Array($0.utf8), .http) }

  private static let httpMethodPrefixes = [
    "GET ", "HEAD", "POST", "PUT ", "DELE", "OPTI", "PATC", "TRAC", "CONN", "QUER",
  ]

  /// Detects the protocol, or returns `nil` if more bytes are needed.
  package init?(detecting input: borrowing Span<UInt8>) {
    let start = input.extracting(first: 4).copied()
    if let match = Self.prefixes.first(where: { start.starts(with: $0.bytes) }) {
      self = match.signature
      return
    }
    guard !Self.prefixes.contains(where: { $0.bytes.starts(with: start) }),
      let isRedis = Self.isRedis(start.prefix(3))
    else { return nil }
    self = isRedis ? .redis : .unknown
  }

  /// Returns whether `start` begins a RESP array or an inline command, or `nil` if it is too short.
  private static func isRedis(_ start: ArraySlice<UInt8>) -> Bool? {
    if start.first == UInt8(ascii: "*") {
      return start.count < 2 ? nil : (48...57).contains(start[1])
    }
    let letters = start.prefix { (65...90).contains($0) || (97...122).contains($0) }
    if letters.count == 3 { return true }
    guard letters.count < start.count else { return nil }
    return !letters.isEmpty && [10, 13, 32].contains(start[letters.count])
  }
}

/// Caches shared by all connections of a server, keyed by type so that frontends can't collide.
package struct SharedCodecState: Sendable {
  private var values: [ObjectIdentifier: any Sendable] = [:]

  package init() {}

  package subscript<Value: Sendable>(type: Value.Type) -> Value? {
    get { values[ObjectIdentifier(type)] as? Value }
    set { values[ObjectIdentifier(type)] = newValue }
  }
}

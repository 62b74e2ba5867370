import RoostBase

/// Decides whether a browser was led here by another site.
///
/// A node on loopback can be reached by every page that its user opens. Two rules keep such pages out. A name that
/// somebody else can point at this address is not accepted as `Host`, which ends DNS rebinding. And a browser says in
/// `Origin` whose page a request comes from.
struct HostValidator: Sendable {
  private let names: Set<String>

  init(names: [String]) { self.names = Set(names.map { $0.lowercased() } + ["localhost"]) }

  func check(_ head: HTTPHead) throws(HTTPError) {
    if let host = head.host {
      guard let name = Self.name(ofHost: host) else { throw .malformed("Host is no address") }
      guard names.contains(name) || Self.isNumeric(name) else {
        throw HTTPError(
          .forbidden,
          "this node does not answer to the name \(name)",
          hint: "use its numeric address, or start it with --http-host \(name)"
        )
      }
    }
    guard let origin = head.origin else { return }
    let host = (head.host ?? "").lowercased()
    guard !host.isEmpty, ["http://" + host, "https://" + host].contains(origin.lowercased()) else {
      throw HTTPError(.forbidden, "a page of another site may not ask this node")
    }
  }

  /// The host without its port, in small letters; nil if it is none.
  private static func name(ofHost host: String) -> String? {
    let bytes = Array(host.lowercased().utf8)
    let end: Int
    if bytes.first == UInt8(ascii: "[") {
      guard let bracket = bytes.firstIndex(of: UInt8(ascii: "]")) else { return nil }
      end = bracket + 1
    } else {
      end = bytes.firstIndex(of: UInt8(ascii: ":")) ?? bytes.count
    }
    let port = bytes[end...]
    guard end > 0, port.isEmpty || port.first == UInt8(ascii: ":"),
      port.dropFirst().allSatisfy({ (48...57).contains($0) })
    else { return nil }
    return String(decoding: bytes[..<end], as: UTF8.self)
  }

  /// Whether the name is an address by itself, which nobody can point elsewhere.
  private static func isNumeric(_ name: String) -> Bool {
    if name.hasPrefix("[") {
      return name.utf8.dropFirst().dropLast().allSatisfy { byte in
        UInt8(hexadecimalDigit: byte) != nil || byte == UInt8(ascii: ":")
          || byte == UInt8(ascii: ".")
      }
    }
    let parts = name.split(separator: ".", omittingEmptySubsequences: false)
    return parts.count == 4
      && parts.allSatisfy { part in
        part.count <= 3 && UInt64(digits: part.utf8).map { $0 <= 255 } == true
      }
  }
}

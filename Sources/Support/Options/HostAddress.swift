import RoostPlatform

/// A host name or IP address with a port, parsed from `HOST` or `HOST:PORT`.
package struct HostAddress: Hashable, Sendable, CustomStringConvertible {
  package static let defaultPort: UInt16 = 7401

  /// The host name in lowercase, or the canonical IP address without brackets.
  package let host: String
  package let port: UInt16
  package let isIPAddress: Bool

  /// Parses an address, or returns `nil` if it's invalid or refers to a Unix socket.
  package init?(_ text: String) {
    let text = Self.addingDefaultPort(to: text)
    if let address = SocketAddress(text) {
      guard !address.isUnixSocket else { return nil }
      host = address.host
      port = address.port
      isIPAddress = true
    } else if let name = HostName(text), name.host.contains(where: \.isLetter) {
      host = name.host.lowercased()
      port = name.port
      isIPAddress = false
    } else {
      return nil
    }
  }

  /// Returns `text` with the default port appended if it's a host without a port.
  package static func addingDefaultPort(to text: String) -> String {
    text.hasSuffix("]") || (!text.contains(":") && UInt64(text) == nil)
      ? "\(text):\(defaultPort)" : text
  }

  package var isIPv6: Bool { host.contains(":") }
  package var isLoopback: Bool { isIPAddress && SocketAddress.isLoopback(host: host) }
  /// Whether the address stands for all of the local interfaces.
  package var isWildcard: Bool { host == "0.0.0.0" || host == "::" }

  /// The address that listens on this port on all interfaces, in any family that the host may have.
  package var wildcard: String { isIPAddress && !isIPv6 ? "0.0.0.0:\(port)" : "[::]:\(port)" }

  package var description: String { isIPv6 ? "[\(host)]:\(port)" : "\(host):\(port)" }
}

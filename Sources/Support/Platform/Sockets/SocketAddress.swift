import RoostLibc

/// An IP address and port, or the path of a Unix domain socket.
///
/// The accepted formats are `127.0.0.1:7401`, `[::1]:7401`, `localhost:7401` (an alias for
/// 127.0.0.1), and `unix:/run/kv.sock`. Other host names are rejected because resolving them could
/// block the event loop for seconds.
package struct SocketAddress: Equatable, Hashable, Sendable, CustomStringConvertible {
  enum Kind: Equatable, Hashable, Sendable {
    case ipv4(String, UInt16)
    case ipv6(String, UInt16)
    case unix(String)
  }

  let kind: Kind

  /// Parses an address, or returns `nil` if it's invalid.
  package init?(_ text: String) {
    if text.hasPrefix("unix:") {
      let path = String(text.dropFirst(5))
      guard !path.isEmpty, path.utf8.count < Self.pathCapacity else { return nil }
      kind = .unix(path)
      return
    }
    guard let colon = text.lastIndex(of: ":"), let port = UInt16(text[text.index(after: colon)...])
    else { return nil }
    var host = String(text[..<colon])
    if host.hasPrefix("["), host.hasSuffix("]") {
      host = String(host.dropFirst().dropLast())
      guard Self.canonical(host, family: AF_INET6) != nil else { return nil }
      kind = .ipv6(host, port)
    } else {
      if host == "localhost" { host = "127.0.0.1" }
      guard Self.canonical(host, family: AF_INET) != nil else { return nil }
      kind = .ipv4(host, port)
    }
  }

  /// The size of `sun_path`, including the null terminator: 108 on Linux and 104 on macOS.
  package static var pathCapacity: Int { MemoryLayout<sockaddr_un>.size - 2 }

  private init(kind: Kind) { self.kind = kind }

  /// Returns the canonical form of an IP address, or `nil` if it is invalid.
  private static func canonical(_ host: String, family: Int32) -> String? {
    var bytes = [UInt8](repeating: 0, count: family == AF_INET ? 4 : 16)
    // SAFETY: the buffer has the size of the family's addresses.
    return unsafe inet_pton(family, host, &bytes) == 1 ? Self.host(of: bytes) : nil
  }

  /// Formats a 4-byte or 16-byte IP address, or returns `nil` for any other length.
  static func host(of bytes: some Collection<UInt8>) -> String? {
    guard bytes.count == 4 || bytes.count == 16 else { return nil }
    let family = bytes.count == 4 ? AF_INET : AF_INET6
    var text = [UInt8](repeating: 0, count: Int(INET6_ADDRSTRLEN))
    // SAFETY: the family matches the length, and the text fits any address and a null terminator.
    guard unsafe inet_ntop(family, [UInt8](bytes), &text, socklen_t(text.count)) != nil else {
      return nil
    }
    return String(decoding: text.prefix { $0 != 0 }, as: UTF8.self)
  }

  /// Whether the address is reachable only from the local machine.
  package var isLoopback: Bool {
    switch kind {
    case .ipv4(let host, _), .ipv6(let host, _): Self.isLoopback(host: host)
    case .unix: true
    }
  }

  /// The canonical IP address without the port, or the full description of a Unix domain socket.
  package var host: String {
    switch kind {
    case .ipv4(let host, _): Self.canonical(host, family: AF_INET) ?? host
    case .ipv6(let host, _): Self.canonical(host, family: AF_INET6) ?? host
    case .unix: description
    }
  }

  package var isUnixSocket: Bool { if case .unix = kind { true } else { false } }

  /// Returns whether `host` is a loopback IP address.
  package static func isLoopback(host: String) -> Bool { host.hasPrefix("127.") || host == "::1" }

  /// The port, or 0 for a Unix domain socket.
  package var port: UInt16 {
    switch kind {
    case .ipv4(_, let port), .ipv6(_, let port): port
    case .unix: 0
    }
  }

  /// Returns a copy of the address with the given port.
  package func withPort(_ port: UInt16) -> SocketAddress {
    switch kind {
    case .ipv4(let host, _): SocketAddress(kind: .ipv4(host, port))
    case .ipv6(let host, _): SocketAddress(kind: .ipv6(host, port))
    case .unix: self
    }
  }

  package var description: String {
    switch kind {
    case .ipv4(let host, let port): "\(host):\(port)"
    case .ipv6(let host, let port): "[\(host)]:\(port)"
    case .unix(let path): "unix:\(path)"
    }
  }

  var family: Int32 {
    switch kind {
    case .ipv4: AF_INET
    case .ipv6: AF_INET6
    case .unix: AF_UNIX
    }
  }

  /// Calls `body` with the address as a `sockaddr` pointer and length.
  func withSockAddr<Result>(
    _ body: (UnsafePointer<sockaddr>, socklen_t) -> Result
  ) -> Result {
    var storage = sockaddr_storage()
    let length = fill(&storage)
    // SAFETY: `sockaddr_storage` is layout-compatible with `sockaddr`, and its first `length` bytes
    // are initialized.
    return unsafe withUnsafePointer(to: &storage) { pointer in
      unsafe pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { address in
        unsafe body(address, length)
      }
    }
  }

  private func fill(_ storage: inout sockaddr_storage) -> socklen_t {
    // SAFETY: `sockaddr_storage` fits every address type, and `init` validated the host or path.
    unsafe withUnsafeMutableBytes(of: &storage) { bytes in
      switch kind {
      case .ipv4(let host, let port):
        var address = sockaddr_in()
        address.sin_family = sa_family_t(AF_INET)
        address.sin_port = port.bigEndian
        unsafe inet_pton(AF_INET, host, &address.sin_addr)
        unsafe bytes.storeBytes(of: address, as: sockaddr_in.self)
        return socklen_t(MemoryLayout<sockaddr_in>.size)
      case .ipv6(let host, let port):
        var address = sockaddr_in6()
        address.sin6_family = sa_family_t(AF_INET6)
        address.sin6_port = port.bigEndian
        unsafe inet_pton(AF_INET6, host, &address.sin6_addr)
        unsafe bytes.storeBytes(of: address, as: sockaddr_in6.self)
        return socklen_t(MemoryLayout<sockaddr_in6>.size)
      case .unix(let path):
        var address = sockaddr_un()
        address.sun_family = sa_family_t(AF_UNIX)
        unsafe bytes.storeBytes(of: address, as: sockaddr_un.self)
        for (offset, byte) in path.utf8.enumerated() { unsafe bytes[2 + offset] = byte }
        return socklen_t(2 + path.utf8.count + 1)
      }
    }
  }
}

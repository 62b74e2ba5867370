import RoostLibc

/// Where a node listens: a numeric address with a port, or a path.
///
/// Written `127.0.0.1:7401`, `[::1]:7401`, `localhost:7401` (which is 127.0.0.1) or `unix:/run/kv.sock`.
/// Other names are refused: looking one up can hang for seconds, which a loop thread must not.
package struct SocketAddress: Equatable, Hashable, Sendable, CustomStringConvertible {
  enum Kind: Equatable, Hashable, Sendable {
    case ipv4(String, UInt16)
    case ipv6(String, UInt16)
    case unix(String)
  }

  let kind: Kind

  /// Reads the written form; nil if it is none.
  package init?(_ text: String) {
    if text.hasPrefix("unix:") {
      let path = String(text.dropFirst(5))
      guard !path.isEmpty, path.utf8.count < Self.pathSpace else { return nil }
      kind = .unix(path)
      return
    }
    guard let colon = text.lastIndex(of: ":"), let port = UInt16(text[text.index(after: colon)...])
    else { return nil }
    var host = String(text[..<colon])
    if host.hasPrefix("["), host.hasSuffix("]") {
      host = String(host.dropFirst().dropLast())
      guard Self.isNumeric(host, family: AF_INET6) else { return nil }
      kind = .ipv6(host, port)
    } else {
      if host == "localhost" { host = "127.0.0.1" }
      guard Self.isNumeric(host, family: AF_INET) else { return nil }
      kind = .ipv4(host, port)
    }
  }

  /// How many bytes the system has for a path with its terminator: 108 on Linux, 104 on macOS.
  package static var pathSpace: Int { MemoryLayout<sockaddr_un>.size - 2 }

  private init(kind: Kind) { self.kind = kind }

  private static func isNumeric(_ host: String, family: Int32) -> Bool {
    var space = in6_addr()
    // SAFETY: an in6_addr is large enough for either family.
    return unsafe inet_pton(family, host, &space) == 1
  }

  /// An address has many forms; this is the one that can be compared.
  private static func canonical(_ host: String, family: Int32) -> String {
    var space = in6_addr()
    // SAFETY: an in6_addr is large enough for either family.
    guard unsafe inet_pton(family, host, &space) == 1 else { return host }
    return unsafe withUnsafeBytes(of: &space) { unsafe text(of: $0, family: family) } ?? host
  }

  /// The text of an address as the network has it: 4 or 16 bytes, and for IPv4 more may follow.
  private static func text(of bytes: UnsafeRawBufferPointer, family: Int32) -> String? {
    // SAFETY: the longest address has 45 characters, and the call terminates what it writes.
    unsafe withUnsafeTemporaryAllocation(of: CChar.self, capacity: Int(INET6_ADDRSTRLEN)) { text in
      guard let source = bytes.baseAddress, let start = text.baseAddress,
        unsafe inet_ntop(family, source, start, socklen_t(text.count)) != nil
      else { return nil }
      return unsafe String(cString: start)
    }
  }

  /// The written form of an address that is 4 or 16 bytes long.
  static func host(of bytes: some Collection<UInt8>) -> String? {
    guard bytes.count == 4 || bytes.count == 16 else { return nil }
    // SAFETY: the family fits the length.
    return unsafe [UInt8](bytes).withUnsafeBytes {
      unsafe text(of: $0, family: bytes.count == 4 ? AF_INET : AF_INET6)
    }
  }
  /// Whether only programs on this machine can reach it.
  package var isLoopback: Bool {
    switch kind {
    case .ipv4(let host, _), .ipv6(let host, _): Self.isLoopback(host: host)
    case .unix: true
    }
  }

  /// The numeric address as the system writes it, without a port; the whole text for a path.
  package var host: String {
    switch kind {
    case .ipv4(let host, _): Self.canonical(host, family: AF_INET)
    case .ipv6(let host, _): Self.canonical(host, family: AF_INET6)
    case .unix: description
    }
  }

  /// Whether it is a path of this machine.
  package var isPath: Bool { if case .unix = kind { true } else { false } }

  /// The same for a numeric host.
  package static func isLoopback(host: String) -> Bool { host.hasPrefix("127.") || host == "::1" }

  /// The port, or 0 for a path.
  package var port: UInt16 {
    switch kind {
    case .ipv4(_, let port), .ipv6(_, let port): port
    case .unix: 0
    }
  }

  /// The same host with another port.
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

  /// Calls `body` with the address as the kernel wants it.
  func withNative<Result>(
    _ body: (UnsafePointer<sockaddr>, socklen_t) -> Result
  ) -> Result {
    var storage = sockaddr_storage()
    let length = fill(&storage)
    // SAFETY: sockaddr_storage is made to be seen as a sockaddr, and `length` bytes of it are filled.
    return unsafe withUnsafePointer(to: &storage) { pointer in
      unsafe pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { address in
        unsafe body(address, length)
      }
    }
  }

  private func fill(_ storage: inout sockaddr_storage) -> socklen_t {
    // SAFETY: each case writes one of the address structs that sockaddr_storage has room for, and the
    // text was checked by `init`.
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

import RoostLibc

/// An unresolved host name and port, such as `kv-0.kv:7401`.
package struct HostName: Hashable, Sendable, CustomStringConvertible {
  package let host: String
  package let port: UInt16

  /// Parses a `host:port` string, or returns `nil` if it's invalid.
  package init?(_ text: String) {
    guard let colon = text.lastIndex(of: ":"), let port = UInt16(text[text.index(after: colon)...])
    else { return nil }
    let host = text[..<colon]
    let hasValidCharacters = host.utf8.allSatisfy { byte in
      byte < 128 && Character(Unicode.Scalar(byte)).isLetter || "0123456789-._".utf8.contains(byte)
    }
    // DNS names are limited to 253 bytes.
    guard hasValidCharacters, (1...253).contains(host.utf8.count), !host.hasPrefix("-") else {
      return nil
    }
    self.host = String(host)
    self.port = port
  }

  package var description: String { "\(host):\(port)" }

  /// An error that occurs when resolving a host name.
  package struct LookupError: Error, Equatable, Sendable {
    /// The resolver's error message.
    package let reason: String

    package init(reason: String) { self.reason = reason }
  }

  /// Resolves the host name and returns its addresses in order of preference.
  ///
  /// This can block for many seconds, so never call it on an event loop thread.
  package func addresses() throws(LookupError) -> [SocketAddress] {
    // SAFETY: the pointer fields of `hints` are null, and `getaddrinfo` allocates the list.
    var hints = unsafe addrinfo()
    unsafe hints.ai_protocol = Int32(IPPROTO_TCP)
    var list: UnsafeMutablePointer<addrinfo>?
    let result = unsafe getaddrinfo(host, nil, &hints, &list)
    guard result == 0 else {
      // SAFETY: `gai_strerror` returns a static, null-terminated string.
      let reason = unsafe gai_strerror(result).map { unsafe String(cString: $0) }
      throw LookupError(reason: reason ?? "lookup error \(result)")
    }
    // SAFETY: `getaddrinfo` allocated the list, and it isn't used after being freed.
    defer { unsafe freeaddrinfo(list) }
    var results: [SocketAddress] = []
    var next = unsafe list
    while let info = unsafe next?.pointee {
      if let address = unsafe address(of: info), !results.contains(address) {
        results.append(address)
      }
      unsafe next = info.ai_next
    }
    guard !results.isEmpty else { throw LookupError(reason: "no usable address found for host") }
    return results
  }

  private func address(of info: addrinfo) -> SocketAddress? {
    var bytes = [UInt8](repeating: 0, count: 64)
    // SAFETY: `ai_addr` points to `ai_addrlen` bytes, and `getnameinfo` writes at most 64 bytes.
    guard unsafe getnameinfo(info.ai_addr, info.ai_addrlen, &bytes, 64, nil, 0, NI_NUMERICHOST) == 0
    else { return nil }
    let text = String(decoding: bytes.prefix { $0 != 0 }, as: UTF8.self)
    return SocketAddress(text.contains(":") ? "[\(text)]:\(port)" : "\(text):\(port)")
  }
}

import RoostLibc

/// A host's name with a port, such as `kv-0.kv:7401`, which the system must look up.
package struct HostName: Hashable, Sendable, CustomStringConvertible {
  /// The name.
  package let host: String
  /// The port, which no lookup changes.
  package let port: UInt16

  /// Reads the written form; nil if it is none.
  package init?(_ text: String) {
    guard let colon = text.lastIndex(of: ":"), let port = UInt16(text[text.index(after: colon)...])
    else { return nil }
    let host = text[..<colon]
    let isName = host.utf8.allSatisfy { byte in
      switch byte {
      case UInt8(ascii: "a")...UInt8(ascii: "z"), UInt8(ascii: "A")...UInt8(ascii: "Z"),
        UInt8(ascii: "0")...UInt8(ascii: "9"), UInt8(ascii: "-"), UInt8(ascii: "."),
        UInt8(ascii: "_"):
        true
      default: false
      }
    }
    // 253 bytes is the longest name that DNS has.
    guard isName, (1...253).contains(host.utf8.count), !host.hasPrefix("-") else { return nil }
    self.host = String(host)
    self.port = port
  }

  package var description: String { "\(host):\(port)" }

  /// Why a name has no address.
  package struct LookupError: Error, Equatable, Sendable {
    /// The system's sentence.
    package let reason: String

    package init(reason: String) { self.reason = reason }
  }

  /// Asks the system for the host's addresses, the best first.
  ///
  /// This may take many seconds, so no loop's thread may call it.
  package func addresses() throws(LookupError) -> [SocketAddress] {
    // SAFETY: hints without pointers; the call makes the list.
    var hints = unsafe addrinfo()
    unsafe hints.ai_protocol = Int32(IPPROTO_TCP)
    var list: UnsafeMutablePointer<addrinfo>?
    let result = unsafe getaddrinfo(host, nil, &hints, &list)
    guard result == 0 else {
      // SAFETY: the call answers a terminated string that nobody changes.
      let reason = unsafe gai_strerror(result).map { unsafe String(cString: $0) }
      throw LookupError(reason: reason ?? "lookup error \(result)")
    }
    // SAFETY: the list is what the call made, and is used before it is freed.
    defer { unsafe freeaddrinfo(list) }
    var found: [SocketAddress] = []
    var next = unsafe list
    while let info = unsafe next?.pointee {
      if let address = unsafe address(of: info), !found.contains(address) { found.append(address) }
      unsafe next = info.ai_next
    }
    guard !found.isEmpty else { throw LookupError(reason: "the name has no usable address") }
    return found
  }

  private func address(of info: addrinfo) -> SocketAddress? {
    // SAFETY: the system filled `ai_addr` with `ai_addrlen` bytes, and writes at most 64 bytes of text.
    let text = unsafe withUnsafeTemporaryAllocation(of: CChar.self, capacity: 64) { buffer in
      let result = unsafe getnameinfo(
        info.ai_addr,
        info.ai_addrlen,
        buffer.baseAddress,
        socklen_t(buffer.count),
        nil,
        0,
        NI_NUMERICHOST
      )
      guard result == 0, let start = buffer.baseAddress else { return String?.none }
      return unsafe String(cString: start)
    }
    guard let text else { return nil }
    return SocketAddress(text.contains(":") ? "[\(text)]:\(port)" : "\(text):\(port)")
  }
}

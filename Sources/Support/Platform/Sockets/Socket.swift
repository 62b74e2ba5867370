import RoostCSystem
import RoostLibc

/// What one attempt to read found.
package enum ReceiveResult: Equatable, Sendable {
  case bytes(Int)
  /// Nothing now; the loop tells when there is.
  case wouldBlock
  /// The other side has closed its half.
  case end
}

/// A stream socket that never blocks.
package struct Socket: ~Copyable, Sendable {
  package let descriptor: Descriptor

  private init(adopting number: Int32) { descriptor = Descriptor(adopting: number) }

  /// A socket that listens at `address`.
  ///
  /// The path of a unix socket may hold one that a dead process has left behind, and nothing else.
  ///
  /// - Parameters:
  ///   - address: Where.
  ///   - backlog: How many connections may wait there to be accepted.
  ///   - isPrivate: Whether the path of a unix socket is for its owner alone.
  /// - Returns: The socket, which takes connections from now on.
  /// - Throws: What the system said.
  package static func listening(
    at address: SocketAddress,
    backlog: Int32 = 1024,
    isPrivate: Bool = false
  ) throws(SystemError) -> Socket {
    let socket = try open(for: address)
    let number = socket.descriptor.number
    if case .unix(let path) = address.kind { try removeStaleSocket(at: path, address) }
    if address.family != AF_UNIX { setOption(SOL_SOCKET, SO_REUSEADDR, on: number) }
    // SAFETY: the pointer is used during the call alone.
    let bound = unsafe address.withNative { unsafe bind(number, $0, $1) }
    guard bound == 0 else { throw SystemError("bind \(address)") }
    // Until it listens nobody can connect.
    if isPrivate, case .unix(let path) = address.kind, unsafe chmod(path, 0o600) != 0 {
      throw SystemError("listen at \(address)")
    }
    guard listen(number, backlog) == 0 else { throw SystemError("listen at \(address)") }
    return socket
  }

  /// How often a socket that somebody listens at is tried again, and how long that takes in microseconds: its process may
  /// be about to end.
  private static let staleSocketAttempts = 50
  private static let staleSocketRetryMicroseconds: UInt32 = 10_000

  /// Removes a socket that nobody listens at.
  private static func removeStaleSocket(
    at path: String,
    _ address: SocketAddress
  ) throws(SystemError) {
    var status = stat()
    // SAFETY: the call fills the struct that it is given.
    guard unsafe lstat(path, &status) == 0 else { return }
    guard status.st_mode & S_IFMT == S_IFSOCK else {
      throw SystemError("listen at \(address), which is no socket", errno: EEXIST)
    }
    var triesLeft = staleSocketAttempts
    while true {
      do throws(SystemError) {
        _ = try connecting(to: address).descriptor.number
      } catch {
        if error.isConnectionRefused { break }
        // One whose queue is full lives.
        guard error.errno == EAGAIN else { throw error }
      }
      guard triesLeft > 0 else { throw SystemError("listen at \(address)", errno: EADDRINUSE) }
      triesLeft -= 1
      usleep(staleSocketRetryMicroseconds)
    }
    unsafe unlink(path)
  }

  /// A socket on its way to `address`: writable, or in error, as soon as that is decided.
  package static func connecting(to address: SocketAddress) throws(SystemError) -> Socket {
    let socket = try open(for: address)
    let number = socket.descriptor.number
    if address.family != AF_UNIX { setOption(Int32(IPPROTO_TCP), TCP_NODELAY, on: number) }
    // SAFETY: the pointer is used during the call alone.
    let result = unsafe address.withNative { unsafe connect(number, $0, $1) }
    guard result == 0 || errno == EINPROGRESS || errno == EINTR else {
      throw SystemError("connect to \(address)")
    }
    return socket
  }

  private static func open(for address: SocketAddress) throws(SystemError) -> Socket {
    let number = roost_stream_socket(address.family)
    guard number >= 0 else { throw SystemError("socket for \(address)") }
    return Socket(adopting: number)
  }

  /// The next connection that waits at a listening socket, if any.
  package func accept() throws(SystemError) -> Socket? {
    let number = retryingInterrupted { roost_accept(descriptor.number) }
    guard number >= 0 else {
      switch errno {
      case EAGAIN, ECONNABORTED: return nil
      default: throw SystemError("accept")
      }
    }
    // Harmless where the connection is not TCP.
    Self.setOption(Int32(IPPROTO_TCP), TCP_NODELAY, on: number)
    return Socket(adopting: number)
  }

  private static func setOption(_ level: Int32, _ option: Int32, on number: Int32) {
    var one: Int32 = 1
    // SAFETY: the size is that of the value.
    unsafe setsockopt(number, level, option, &one, socklen_t(MemoryLayout<Int32>.size))
  }

  /// Why the connection could not be made, once it is decided; nil if it was made.
  package func connectionError(to address: SocketAddress) -> SystemError? {
    var code: Int32 = 0
    var size = socklen_t(MemoryLayout<Int32>.size)
    // SAFETY: the call fills one Int32.
    let result = unsafe getsockopt(descriptor.number, SOL_SOCKET, SO_ERROR, &code, &size)
    guard result == 0 else { return SystemError("connect to \(address)") }
    return code == 0 ? nil : SystemError("connect to \(address)", errno: code)
  }

  /// How many of the sent bytes the other side's system has not acknowledged.
  package var unacknowledgedByteCount: Int {
    Int(roost_unacknowledged_bytes(descriptor.number))
  }

  /// The port that a listening socket got when it asked for port 0.
  package func localPort() throws(SystemError) -> UInt16 {
    var storage = sockaddr_in6()
    var size = socklen_t(MemoryLayout<sockaddr_in6>.size)
    // SAFETY: the family and the port lie at the same place for IPv4 and IPv6, and both fit.
    let result = unsafe withUnsafeMutablePointer(to: &storage) { pointer in
      unsafe pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { address in
        unsafe getsockname(descriptor.number, address, &size)
      }
    }
    guard result == 0 else { throw SystemError("getsockname") }
    return UInt16(bigEndian: storage.sin6_port)
  }

  /// The numeric address of the other side; nil for a unix socket, and for who has gone already.
  package var peerHost: String? {
    var storage = sockaddr_in6()
    var size = socklen_t(MemoryLayout<sockaddr_in6>.size)
    // SAFETY: the call fills at most the struct, which both families fit in.
    let result = unsafe withUnsafeMutablePointer(to: &storage) { pointer in
      unsafe pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { address in
        unsafe getpeername(descriptor.number, address, &size)
      }
    }
    guard result == 0 else { return nil }
    switch Int32(storage.sin6_family) {
    case AF_INET:
      // SAFETY: the bytes are copied. Where IPv6 has its flow, IPv4 has its address.
      return SocketAddress.host(
        of: unsafe withUnsafeBytes(of: storage.sin6_flowinfo) { unsafe [UInt8]($0) }
      )
    case AF_INET6:
      // SAFETY: the bytes are copied.
      let address = unsafe withUnsafeBytes(of: storage.sin6_addr) { unsafe [UInt8]($0) }
      // A socket that listens for both families shows addresses of IPv4 behind this prefix.
      let isMapped = address.starts(with: [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 255])
      return SocketAddress.host(of: isMapped ? address.suffix(4) : address)
    default: return nil
    }
  }

  /// Reads what is there into `buffer` from the place `start` on, at most so many bytes.
  package func receive(
    into buffer: inout [UInt8],
    at start: Int = 0,
    upTo byteLimit: Int = .max
  ) throws(SystemError) -> ReceiveResult {
    // SAFETY: the call writes at most as many bytes as lie behind `start`.
    let count = unsafe buffer.withUnsafeMutableBytes { bytes in
      retryingInterrupted {
        let rest = unsafe UnsafeMutableRawBufferPointer(rebasing: bytes[start...])
        return unsafe recv(descriptor.number, rest.baseAddress, min(rest.count, byteLimit), 0)
      }
    }
    if count > 0 { return .bytes(count) }
    if count == 0 { return .end }
    if errno == EAGAIN { return .wouldBlock }
    throw SystemError("receive")
  }

  /// Sends the bytes from `offset` on, and answers how many the kernel took.
  package func send(_ bytes: [UInt8], from offset: Int) throws(SystemError) -> Int {
    // SAFETY: the range lies within the array; a closed peer is an error here, not a signal.
    let count = unsafe bytes.withUnsafeBytes { buffer in
      let rest = unsafe UnsafeRawBufferPointer(rebasing: buffer[offset...])
      return retryingInterrupted {
        unsafe RoostLibc.send(descriptor.number, rest.baseAddress, rest.count, Int32(MSG_NOSIGNAL))
      }
    }
    if count >= 0 { return count }
    if errno == EAGAIN { return 0 }
    throw SystemError("send")
  }
}

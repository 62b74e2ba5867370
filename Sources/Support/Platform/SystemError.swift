import RoostLibc

/// An error from a system call or system library.
package struct SystemError: Error, Equatable, Sendable {
  /// A description of the failed operation, such as `bind 127.0.0.1:7401`.
  package let operation: String
  package let errno: Int32
  /// A message that replaces the `strerror` text, used for TLS errors.
  private var message: String?

  package init(_ operation: String, errno: Int32) {
    self.operation = operation
    self.errno = errno
  }

  /// Creates an error with a custom message.
  init(_ operation: String, message: String, errno: Int32 = EPROTO) {
    self.init(operation, errno: errno)
    self.message = message
  }

  /// Creates an error from the current value of `errno`.
  package init(_ operation: String) {
    self.init(operation, errno: RoostLibc.errno)
  }

  /// The cause of the failure, such as "Connection refused".
  package var reason: String {
    if let message { return message }
    // SAFETY: `strerror` returns a null-terminated string, which is copied immediately.
    return unsafe strerror(errno).map { unsafe String(cString: $0) } ?? "errno \(errno)"
  }

  var hasCustomMessage: Bool { message != nil }
  /// Whether a handshake failed because the peer doesn't use TLS.
  package var isPlaintextPeer: Bool { errno == EPROTONOSUPPORT && hasCustomMessage }
  package var isNotConnectedYet: Bool { errno == ENOTCONN || errno == EAGAIN }
  package var isConnectionRefused: Bool { errno == ECONNREFUSED }
  package var isAddressInUse: Bool { errno == EADDRINUSE }
  package var isInputOutputError: Bool { errno == EIO }
  /// Whether the reading end of the pipe or socket was closed.
  package var isBrokenPipe: Bool { errno == EPIPE }
}

extension SystemError: CustomStringConvertible {
  package var description: String { "\(operation): \(reason)" }
}

/// Performs a system call, retrying while it fails with `EINTR`.
package func retryOnInterrupt<Result: SignedInteger>(_ call: () -> Result) -> Result {
  while true {
    let result = call()
    if result != -1 || errno != EINTR { return result }
  }
}

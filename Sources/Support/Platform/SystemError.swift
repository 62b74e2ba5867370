import RoostLibc

/// A system call that failed: which one, on what, and why.
package struct SystemError: Error, Equatable, Sendable {
  /// What was tried, as a reader would say it: `bind 127.0.0.1:7401`.
  package let operation: String
  package let errno: Int32
  /// What a library says of the failure, where the system has no words for it.
  private var message: String?

  package init(_ operation: String, errno: Int32) {
    self.operation = operation
    self.errno = errno
  }

  /// A failure that a library explains.
  init(_ operation: String, because message: String, errno: Int32 = EPROTO) {
    self.init(operation, errno: errno)
    self.message = message
  }

  /// The error of the call that just returned -1.
  package init(_ operation: String) {
    self.init(operation, errno: RoostLibc.errno)
  }

  /// Why it failed, for example "Connection refused".
  package var reason: String {
    if let message { return message }
    // SAFETY: strerror answers a terminated string, which is copied at once.
    return unsafe strerror(errno).map { unsafe String(cString: $0) } ?? "errno \(errno)"
  }

  /// Whether a library explains it.
  var isExplained: Bool { message != nil }
  /// The other side does not speak TLS, and was asked to.
  package var isWithoutTLS: Bool { errno == EPROTONOSUPPORT && isExplained }
  package var isNotConnectedYet: Bool { errno == ENOTCONN || errno == EAGAIN }
  package var isConnectionRefused: Bool { errno == ECONNREFUSED }
  package var isAddressInUse: Bool { errno == EADDRINUSE }
  /// There is no such file.
  package var isAbsent: Bool { errno == ENOENT || errno == ENOTDIR }
  /// Nobody reads what is written any more.
  package var isBrokenPipe: Bool { errno == EPIPE }
}

extension SystemError: CustomStringConvertible {
  package var description: String { "\(operation): \(reason)" }
}

/// Runs a system call again for as long as a signal interrupts it.
package func retryingInterrupted<Result: SignedInteger>(_ call: () -> Result) -> Result {
  while true {
    let result = call()
    if result != -1 || errno != EINTR { return result }
  }
}

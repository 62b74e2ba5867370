import RoostLibc

/// Keeps a server independent of what its standard streams are connected to.
package enum StandardStreams {
  /// Standard error, or a nonblocking descriptor of its terminal, where any write can block.
  private static let errorDescriptor: Int32 = {
    // SAFETY: `ttyname` returns a null-terminated string, and nothing else calls it.
    guard let path = unsafe ttyname(STDERR_FILENO) else { return STDERR_FILENO }
    let descriptor = unsafe open(path, O_WRONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC)
    return descriptor >= 0 ? descriptor : STDERR_FILENO
  }()

  /// Opens `/dev/null` for each closed stream, or its output would go to a later file or socket.
  package static func openIfClosed() {
    for descriptor in STDIN_FILENO...STDERR_FILENO where fcntl(descriptor, F_GETFD) < 0 {
      // SAFETY: the path is a constant. `open` returns the lowest free descriptor.
      _ = unsafe open("/dev/null", O_RDWR)
    }
  }

  /// Removes and writes bytes until standard error has had no room for `milliseconds`.
  ///
  /// Other processes may share the stream, so it can't be made nonblocking. A writable pipe has
  /// room for `PIPE_BUF` bytes.
  package static func drainToStandardError(_ bytes: inout [UInt8], milliseconds: Int32) {
    var stream = pollfd(fd: errorDescriptor, events: Int16(POLLOUT), revents: 0)
    // SAFETY: `poll` accesses one element, and `write` stays within the array.
    while !bytes.isEmpty, unsafe poll(&stream, 1, milliseconds) > 0 {
      let count = unsafe write(errorDescriptor, bytes, min(bytes.count, Int(PIPE_BUF)))
      guard count > 0 else { return }
      bytes.removeFirst(count)
    }
  }
}

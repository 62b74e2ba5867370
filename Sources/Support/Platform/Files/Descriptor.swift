import RoostLibc

/// An owned file descriptor that is closed when the value is destroyed.
package struct Descriptor: ~Copyable, Sendable {
  package let rawValue: Int32

  /// Takes ownership of an open file descriptor.
  package init(adopting rawValue: Int32) {
    precondition(rawValue >= 0, "file descriptor must not be negative")
    self.rawValue = rawValue
  }

  deinit {
    // Don't retry on `EINTR`. Linux releases the descriptor anyway, so a retry could close one that
    // another thread just opened.
    _ = close(rawValue)
  }
}

package import RoostPlatform
import RoostLibc

/// A pipe for sending 64-bit integers to another process.
package struct NumberPipe: ~Copyable, Sendable {
  private let readEnd: Descriptor
  private let writeEnd: Descriptor

  package init() throws(SystemError) {
    var ends: [Int32] = [0, 0]
    // SAFETY: `pipe` writes two descriptors into the two-element array.
    guard unsafe pipe(&ends) == 0 else { throw SystemError("pipe") }
    for end in ends { _ = fcntl(end, F_SETFD, FD_CLOEXEC) }
    // Drop messages instead of blocking if the reader stops draining the pipe.
    _ = fcntl(ends[1], F_SETFL, O_NONBLOCK)
    readEnd = Descriptor(adopting: ends[0])
    writeEnd = Descriptor(adopting: ends[1])
  }

  /// The read end, to pass to a child process.
  package var readingDescriptor: Int32 { readEnd.rawValue }

  var writingDescriptor: Int32 { writeEnd.rawValue }

  /// Sends an integer, or drops it if the pipe is full.
  package func send(_ number: UInt64) { Self.send(number, to: writingDescriptor) }

  /// Sends an integer in a way that is safe in a signal handler.
  static func send(_ number: UInt64, to descriptor: Int32) {
    var number = number
    // SAFETY: `number` is 8 bytes long. Pipe writes of up to `PIPE_BUF` bytes are atomic.
    _ = unsafe write(descriptor, &number, 8)
  }
}

/// Reads from a ``NumberPipe`` inherited from the parent process.
package enum NumberPipeReader {
  /// Sets whether child processes inherit the descriptor.
  package static func setInherited(_ isInherited: Bool, _ descriptor: Int32) {
    _ = fcntl(descriptor, F_SETFD, isInherited ? 0 : FD_CLOEXEC)
  }

  /// Reads the next integer, blocking unless the descriptor is readable.
  ///
  /// Returns `nil` if the writer closed the pipe or the read failed.
  package static func receive(from descriptor: Int32) -> UInt64? {
    var number: UInt64 = 0
    // SAFETY: `read` writes at most 8 bytes, the size of `number`.
    let count = retryOnInterrupt { unsafe read(descriptor, &number, 8) }
    return count == 8 ? number : nil
  }
}

/// Waits for descriptors to become readable without an event loop.
package enum Readable {
  /// Waits for input until `deadline`, in monotonic nanoseconds, and returns which descriptors are
  /// ready.
  package static func wait(for descriptors: [Int32], until deadline: UInt64) -> [Bool] {
    var pollDescriptors = descriptors.map { pollfd(fd: $0, events: Int16(POLLIN), revents: 0) }
    let now = SystemClock.monotonicNanoseconds()
    let timeoutMilliseconds = deadline > now ? (deadline - now + 999_999) / 1_000_000 : 0
    // SAFETY: The count passed to `poll` matches the array's length.
    _ = unsafe poll(
      &pollDescriptors,
      nfds_t(pollDescriptors.count),
      Int32(min(timeoutMilliseconds, 60_000))
    )
    return pollDescriptors.map { $0.revents != 0 }
  }
}

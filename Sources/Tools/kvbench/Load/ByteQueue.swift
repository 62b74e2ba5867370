import RoostPlatform
import Glibc

/// A growable FIFO byte buffer for socket I/O that never zeroes its storage.
@safe final class ByteQueue {
  private var base: UnsafeMutableRawPointer
  private var capacity: Int
  private var start = 0
  private var end = 0

  init(capacity: Int) {
    // SAFETY: The allocation is freed in `deinit` or when the buffer grows.
    unsafe base = .allocate(byteCount: capacity, alignment: 16)
    self.capacity = capacity
  }

  deinit { unsafe base.deallocate() }

  var count: Int { end - start }
  var isEmpty: Bool { start == end }

  /// Reserves `byteCount` bytes at the end of the queue and returns a cursor for writing them.
  ///
  /// After writing, pass the cursor to ``commit(_:)``.
  @inline(__always)
  func grow(by byteCount: Int) -> Cursor {
    if capacity - end < byteCount { reserveCapacity(for: byteCount) }
    return unsafe Cursor(at: base + end)
  }

  @inline(__always)
  func commit(_ cursor: Cursor) {
    let count = unsafe cursor.position - base
    precondition(count >= end && count <= capacity, "cursor is outside the reserved capacity")
    end = count
  }

  func append(_ bytes: [UInt8]) { append(bytes[...]) }

  func append(_ bytes: ArraySlice<UInt8>) {
    var cursor = grow(by: bytes.count)
    // SAFETY: Capacity for `bytes.count` bytes was reserved above.
    unsafe bytes.withUnsafeBytes { unsafe cursor.write($0) }
    commit(cursor)
  }

  /// A copy of the buffered bytes.
  var bytes: [UInt8] { unsafe [UInt8](UnsafeRawBufferPointer(start: base + start, count: count)) }

  private func reserveCapacity(for byteCount: Int) {
    if start > 0, capacity - count >= byteCount, start >= capacity / 2 {
      // SAFETY: Both ranges are within the buffer, and `memmove` allows overlap.
      unsafe memmove(base, base + start, count)
    } else {
      let newCapacity = max(capacity * 2, (count + byteCount) * 2)
      // SAFETY: The `count` bytes at `start` are initialized and fit in the new allocation.
      let newBase = UnsafeMutableRawPointer.allocate(byteCount: newCapacity, alignment: 16)
      unsafe newBase.copyMemory(from: base + start, byteCount: count)
      unsafe base.deallocate()
      unsafe base = newBase
      capacity = newCapacity
    }
    end -= start
    start = 0
  }

  func removeAll() {
    start = 0
    end = 0
  }

  /// Removes `byteCount` bytes from the front.
  @inline(__always)
  func remove(_ byteCount: Int) {
    precondition(byteCount >= 0 && byteCount <= count, "byte count to remove is out of range")
    start += byteCount
    if isEmpty { removeAll() }
  }

  /// Calls `body` with a span of the buffered bytes.
  @inline(__always)
  func withBytes<Result>(
    _ body: (borrowing Span<UInt8>) throws(LoadError) -> Result
  ) throws(LoadError) -> Result {
    // SAFETY: The `count` bytes at `start` are initialized. They don't move during `body`, because
    // only the owning connection writes to the queue, and never while reading it.
    let buffer = unsafe UnsafeBufferPointer<UInt8>(
      start: (base + start).assumingMemoryBound(to: UInt8.self),
      count: count
    )
    return try unsafe body(buffer.span)
  }

  /// Reads from a socket and returns `false` at EOF.
  func receive(from descriptor: Int32, atMost byteCount: Int) throws(SystemError) -> Bool {
    if capacity - end < byteCount { reserveCapacity(for: byteCount) }
    // SAFETY: `recv` writes at most `byteCount` bytes after `end`, which were reserved above.
    let count = unsafe recv(descriptor, base + end, byteCount, 0)
    guard count >= 0 || SystemError.isTransient(errno) else { throw SystemError("receive") }
    end += max(count, 0)
    return count != 0
  }

  /// Sends buffered bytes until the queue is empty or the socket would block.
  func send(to descriptor: Int32) throws(SystemError) {
    while start < end {
      // SAFETY: The range is initialized. `MSG_NOSIGNAL` prevents `SIGPIPE` if the peer has closed.
      let sent = unsafe Glibc.send(descriptor, base + start, count, Int32(MSG_NOSIGNAL))
      if sent > 0 {
        remove(sent)
      } else if errno == EAGAIN {
        return
      } else if errno != EINTR {
        throw SystemError("send", errno: errno)
      }
    }
  }
}

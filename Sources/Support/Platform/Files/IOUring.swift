import RoostCSystem
import RoostLibc

/// An io_uring instance for asynchronous writes that are durable on completion.
///
/// After the first write, only the thread that submitted it may use the ring.
@safe package final class IOUring {
  private let ring: UnsafeMutablePointer<roost_ring>
  private var isEnabled = false
  /// The maximum number of writes in flight.
  package static let depth = 64

  /// Creates a ring that raises `signal` whenever a write completes.
  package init(signaling signal: borrowing Signal) throws(SystemError) {
    let ring = UnsafeMutablePointer<roost_ring>.allocate(capacity: 1)
    // SAFETY: the call initializes `ring` on success, and `ring` isn't read on failure.
    guard unsafe roost_ring_open(ring, UInt32(Self.depth), signal.descriptor) == 0 else {
      // Deallocate here, because `deinit` doesn't run for a partially initialized object.
      let error = SystemError("io_uring_setup")
      unsafe ring.deallocate()
      throw error
    }
    unsafe self.ring = ring
  }

  deinit {
    // SAFETY: `init` opened the ring successfully.
    unsafe roost_ring_close(ring)
    unsafe ring.deallocate()
  }

  /// Submits a direct I/O write of `bytes`.
  ///
  /// The buffer must stay valid and unmodified until the write completes.
  package func write(
    _ bytes: UnsafeRawBufferPointer,
    to file: borrowing File,
    at offset: Int,
    id: UInt64
  ) throws(SystemError) {
    if !isEnabled {
      // SAFETY: the ring is open.
      guard unsafe roost_ring_enable(ring) == 0 else { throw SystemError("io_uring_register") }
      isEnabled = true
    }
    // SAFETY: the caller keeps the buffer alive, and the ring is open and enabled.
    let result = unsafe roost_ring_write(
      ring,
      file.fd,
      bytes.baseAddress,
      UInt32(bytes.count),
      UInt64(offset),
      id
    )
    guard result == 0 else { throw SystemError("io_uring_enter") }
  }

  /// Dequeues a completed write and returns its ID and result.
  ///
  /// The result is the number of bytes written, or a negated `errno` on failure.
  package func reap(blocking: Bool = false) -> (id: UInt64, result: Int32)? {
    guard isEnabled else { return nil }
    var id: UInt64 = 0
    var result: Int32 = 0
    // SAFETY: the call writes only to `id` and `result`.
    let count = unsafe roost_ring_reap(ring, blocking ? 1 : 0, &id, &result)
    return count == 1 ? (id, result) : nil
  }
}

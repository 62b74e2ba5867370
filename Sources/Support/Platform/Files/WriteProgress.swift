/// Tracks the progress of a write that may take several system calls.
///
/// After a short or interrupted write, the caller retries with the remaining bytes. A zero-length
/// result is treated as an I/O error to avoid looping forever.
package struct WriteProgress: Equatable, Sendable {
  package let byteCount: Int
  package private(set) var bytesWritten = 0

  package init(byteCount: Int) { self.byteCount = byteCount }

  package var isComplete: Bool { bytesWritten == byteCount }

  /// Records the result of one write call, which is a byte count or a negated `errno`.
  package mutating func record(_ result: Int) throws(SystemError) {
    guard result <= 0 else {
      precondition(result <= byteCount - bytesWritten, "write returned more bytes than requested")
      bytesWritten += result
      return
    }
    let code = Int32(-result)
    if SystemError.isTransient(code) { return }
    throw SystemError("write", errno: code == 0 ? SystemError.ioErrorCode : code)
  }
}

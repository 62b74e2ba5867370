import RoostCSystem

/// Streams the output of a shell command line by line.
///
/// The caller must call `waitForExit()` exactly once.
@safe package struct ShellOutput {
  private let stream: UnsafeMutableRawPointer
  private static let lineLimit = 1 << 16

  /// Starts a command, or returns `nil` if the process can't be created.
  package init?(of command: String) {
    // SAFETY: The C string is valid for the duration of the call.
    guard let stream = unsafe roost_command_start(command) else { return nil }
    unsafe self.stream = stream
  }

  /// Blocks for the next line and returns it without its newline, or returns `nil` at EOF.
  package func readLine() -> String? {
    var buffer = [CChar](repeating: 0, count: Self.lineLimit)
    // SAFETY: The length matches the buffer, and the output is NUL-terminated.
    guard unsafe roost_command_read(stream, &buffer, Int32(buffer.count)) == 1 else { return nil }
    let bytes = buffer.prefix { $0 != 0 && $0 != 10 }.map { UInt8(bitPattern: $0) }
    return String(decoding: bytes, as: UTF8.self)
  }

  /// Waits for the command to exit and returns its wait status.
  package func waitForExit() -> Int32 {
    // SAFETY: The stream is still open, because only this call closes it.
    unsafe roost_command_end(stream)
  }
}

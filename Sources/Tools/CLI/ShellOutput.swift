import RoostCSystem

/// What a command of the shell prints, line by line, while it runs.
///
/// Whoever starts one ends it, once.
@safe package struct ShellOutput {
  private let stream: UnsafeMutableRawPointer
  private static let lineLimit = 1 << 16

  /// Starts a command; nil if the system has no room for it.
  package init?(of command: String) {
    // SAFETY: the string lives through the call.
    guard let stream = unsafe roost_command_start(command) else { return nil }
    unsafe self.stream = stream
  }

  /// Waits for the next line, and answers it without its end; nil behind the last one.
  package func readLine() -> String? {
    var buffer = [CChar](repeating: 0, count: Self.lineLimit)
    // SAFETY: the buffer is as long as is said, and the call terminates what it writes.
    guard unsafe roost_command_read(stream, &buffer, Int32(buffer.count)) == 1 else { return nil }
    let bytes = buffer.prefix { $0 != 0 && $0 != 10 }.map { UInt8(bitPattern: $0) }
    return String(decoding: bytes, as: UTF8.self)
  }

  /// Waits for the command's end, and answers its wait status.
  package func waitForExit() -> Int32 {
    // SAFETY: the stream is open until this one call.
    unsafe roost_command_end(stream)
  }
}

import RoostPlatform
import RoostLibc

/// Switches the terminal on standard input in and out of raw mode for line editing.
package struct LineTerminal: Sendable {
  private let settings: termios

  /// Saves the current terminal settings, or returns `nil` if standard input isn't a terminal.
  package init?() {
    var settings = termios()
    // SAFETY: `tcgetattr` writes only to the local `termios`.
    guard unsafe tcgetattr(STDIN_FILENO, &settings) == 0 else { return nil }
    self.settings = settings
  }

  /// Disables line buffering and echo, leaving output processing enabled.
  package func enableRawMode() {
    var raw = settings
    // SAFETY: Both calls access only the local `termios`.
    unsafe cfmakeraw(&raw)
    raw.c_oflag |= tcflag_t(OPOST)
    _ = unsafe tcsetattr(STDIN_FILENO, TCSADRAIN, &raw)
  }

  /// Restores the saved terminal settings.
  package func restore() {
    var settings = settings
    // SAFETY: `tcsetattr` only reads the local `termios`.
    _ = unsafe tcsetattr(STDIN_FILENO, TCSADRAIN, &settings)
  }

  /// Blocks until input is available and returns it, or returns an empty array at EOF.
  package func readKeys() -> [UInt8] {
    var bytes = [UInt8](repeating: 0, count: 256)
    // SAFETY: `read` writes at most `buffer.count` bytes.
    let count = unsafe bytes.withUnsafeMutableBytes { buffer in
      retryOnInterrupt { unsafe read(STDIN_FILENO, buffer.baseAddress, buffer.count) }
    }
    return Array(bytes.prefix(max(0, count)))
  }
}

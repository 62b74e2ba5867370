import RoostPlatform
import RoostLibc

/// The terminal that standard input is, so that a program can see each key as it is pressed.
package struct LineTerminal: Sendable {
  private let settings: termios

  /// Remembers how the terminal is set; nil if standard input is none.
  package init?() {
    var settings = termios()
    // SAFETY: the call fills one struct.
    guard unsafe tcgetattr(STDIN_FILENO, &settings) == 0 else { return nil }
    self.settings = settings
  }

  /// Lets keys come one by one, and shows none of them.
  package func enableRawMode() {
    var raw = settings
    // SAFETY: both calls read or change one struct.
    unsafe cfmakeraw(&raw)
    raw.c_oflag |= tcflag_t(OPOST)
    _ = unsafe tcsetattr(STDIN_FILENO, TCSADRAIN, &raw)
  }

  /// Sets the terminal as it was.
  package func restore() {
    var settings = settings
    // SAFETY: the call reads one struct.
    _ = unsafe tcsetattr(STDIN_FILENO, TCSADRAIN, &settings)
  }

  /// Waits for keys, and answers their bytes; empty at the end of the input.
  package func readKeys() -> [UInt8] {
    var bytes = [UInt8](repeating: 0, count: 256)
    // SAFETY: the call fills at most the buffer.
    let count = unsafe bytes.withUnsafeMutableBytes { space in
      retryingInterrupted { unsafe read(STDIN_FILENO, space.baseAddress, space.count) }
    }
    return Array(bytes.prefix(max(0, count)))
  }
}

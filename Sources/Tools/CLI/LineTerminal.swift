import RoostPlatform
import RoostLibc

/// The terminal on standard input, for reading a password.
package struct LineTerminal: Sendable {
  private let settings: termios

  /// Saves the current terminal settings, or returns `nil` if standard input isn't a terminal.
  package init?() {
    var settings = termios()
    // SAFETY: `tcgetattr` writes only to the local `termios`.
    guard unsafe tcgetattr(STDIN_FILENO, &settings) == 0 else { return nil }
    self.settings = settings
  }

  /// Restores the saved terminal settings.
  private func restore() {
    var settings = settings
    // SAFETY: `tcsetattr` only reads the local `termios`.
    _ = unsafe tcsetattr(STDIN_FILENO, TCSADRAIN, &settings)
  }

  /// Reads a line without showing it, and returns an empty one if the user interrupts.
  package func readSecret(prompt: String) -> [UInt8] {
    var hidden = settings
    // A signal would leave the echo off, so let Control-C end the line instead.
    hidden.c_lflag &= ~tcflag_t(ECHO | ISIG)
    // SAFETY: `VEOL` is an index of `c_cc`, and `tcsetattr` only reads the local `termios`.
    unsafe withUnsafeMutableBytes(of: &hidden.c_cc) { unsafe $0[Int(VEOL)] = 3 }
    _ = unsafe tcsetattr(STDIN_FILENO, TCSADRAIN, &hidden)
    Process.prompt(prompt)
    var line = Terminal.readKeys() ?? []
    while line.last.map({ $0 != 10 && $0 != 3 }) == true, let more = Terminal.readKeys() {
      line += more
    }
    restore()
    Process.prompt("\n")
    return line.last == 10 ? line.dropLast() : []
  }
}

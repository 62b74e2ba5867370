import RoostPlatform
import RoostLibc
import Synchronization

/// Controls the terminal for full-screen output.
///
/// Output goes to the alternate screen. The main screen is restored afterward, even if a signal
/// terminates the process.
package enum Terminal {
  private static let isActive = Atomic<Bool>(false)
  /// The original terminal settings, written before `isActive` is set and read only afterward.
  private nonisolated(unsafe) static var savedModes = termios()
  private static let enterSequence: StaticString = "\u{1B}[?1049h\u{1B}[?25l"
  private static let leaveSequence: StaticString = "\u{1B}[?25h\u{1B}[?1049l"

  /// Whether standard input is a terminal.
  package static var isInteractive: Bool { isatty(STDIN_FILENO) == 1 }

  /// The descriptor for keyboard input.
  package static var keyDescriptor: Int32 { STDIN_FILENO }

  /// The terminal size, or 80 by 24 if it can't be determined.
  package static var size: (columns: Int, rows: Int) {
    var size = winsize()
    // SAFETY: `ioctl` writes only to the local `winsize`.
    let result = unsafe ioctl(STDOUT_FILENO, UInt(TIOCGWINSZ), &size)
    guard result == 0, size.ws_col > 0, size.ws_row > 0 else { return (80, 24) }
    return (Int(size.ws_col), Int(size.ws_row))
  }

  /// Switches to the alternate screen and enables raw mode.
  package static func enter() {
    // SAFETY: No other thread accesses `savedModes` until `isActive` is set.
    unsafe tcgetattr(STDIN_FILENO, &savedModes)
    isActive.store(true, ordering: .sequentiallyConsistent)
    for signalNumber in [SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGABRT, SIGILL, SIGTRAP, SIGSEGV] {
      signal(signalNumber) { signalNumber in
        Terminal.leave()
        RoostLibc.signal(signalNumber, SIG_DFL)
        raise(signalNumber)
      }
    }
    if isInteractive {
      var modes = unsafe savedModes
      // SAFETY: Both calls access only the local `termios`.
      unsafe cfmakeraw(&modes)
      unsafe tcsetattr(STDIN_FILENO, TCSADRAIN, &modes)
    }
    write(enterSequence)
  }

  /// Restores the main screen and the terminal settings.
  ///
  /// This is safe to call from a signal handler.
  package static func leave() {
    guard isActive.exchange(false, ordering: .sequentiallyConsistent) else { return }
    write(leaveSequence)
    // SAFETY: `enter()` initialized `savedModes`.
    if isInteractive { unsafe tcsetattr(STDIN_FILENO, TCSADRAIN, &savedModes) }
  }

  /// Restores the terminal and suspends the process group, as Ctrl-Z does.
  ///
  /// This method returns after the process resumes. The alternate screen is then active and blank.
  package static func suspend() {
    leave()
    kill(0, SIGTSTP)
    enter()
  }

  /// Reads keyboard input, or returns `nil` if the terminal was closed.
  package static func readKeys() -> [UInt8]? {
    var buffer = [UInt8](repeating: 0, count: 64)
    // SAFETY: `read` writes at most `bytes.count` bytes.
    let count = unsafe buffer.withUnsafeMutableBytes { bytes in
      retryOnInterrupt { unsafe read(STDIN_FILENO, bytes.baseAddress, bytes.count) }
    }
    return count > 0 ? Array(buffer[..<count]) : nil
  }

  private static func write(_ text: StaticString) {
    // SAFETY: A `StaticString` is never deallocated. Write errors are harmless and ignored.
    _ = unsafe RoostLibc.write(STDOUT_FILENO, text.utf8Start, text.utf8CodeUnitCount)
  }
}

import RoostPlatform
import RoostLibc
import Synchronization

/// The terminal of this process, while a program paints on the whole of it.
///
/// The painted screen lies beside the usual one, which comes back unchanged, also if a signal ends the process.
package enum Terminal {
  private static let isActive = Atomic<Bool>(false)
  /// How the terminal treated keys before; written before `isTaken` is, and read after.
  private nonisolated(unsafe) static var modesBefore = termios()
  private static let enterText: StaticString = "\u{1B}[?1049h\u{1B}[?25l"
  private static let leaveText: StaticString = "\u{1B}[?25h\u{1B}[?1049l"

  /// Whether keys can be read.
  package static var isInteractive: Bool { isatty(STDIN_FILENO) == 1 }

  /// The descriptor that keys come from.
  package static var keyDescriptor: Int32 { STDIN_FILENO }

  /// Columns and rows; 80 and 24 where the terminal does not say.
  package static var size: (columns: Int, rows: Int) {
    var size = winsize()
    // SAFETY: the call fills the struct that it is given.
    let result = unsafe ioctl(STDOUT_FILENO, UInt(TIOCGWINSZ), &size)
    guard result == 0, size.ws_col > 0, size.ws_row > 0 else { return (80, 24) }
    return (Int(size.ws_col), Int(size.ws_row))
  }

  /// Whether colours are wanted and known.
  package static var showsColors: Bool {
    let isRefused = Process.environment("NO_COLOR").map { !$0.isEmpty } ?? false
    return !isRefused && Process.environment("TERM") != "dumb" && Process.outputIsTerminal
  }

  /// Shows an empty screen, and lets each key come as it is pressed.
  package static func enter() {
    // SAFETY: the calls fill and read the struct; no other thread uses it before `isTaken` is set.
    unsafe tcgetattr(STDIN_FILENO, &modesBefore)
    isActive.store(true, ordering: .sequentiallyConsistent)
    for number in [SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGABRT, SIGILL, SIGTRAP, SIGSEGV] {
      signal(number) { number in
        Terminal.leave()
        RoostLibc.signal(number, SIG_DFL)
        raise(number)
      }
    }
    if isInteractive {
      var modes = unsafe modesBefore
      // SAFETY: as above.
      unsafe cfmakeraw(&modes)
      unsafe tcsetattr(STDIN_FILENO, TCSADRAIN, &modes)
    }
    write(enterText)
  }

  /// Gives the terminal back as it was; may be called in a signal handler.
  package static func leave() {
    guard isActive.exchange(false, ordering: .sequentiallyConsistent) else { return }
    write(leaveText)
    // SAFETY: `enter()` has filled the struct.
    if isInteractive { unsafe tcsetattr(STDIN_FILENO, TCSADRAIN, &modesBefore) }
  }

  /// Gives the terminal back and stops this process, as Ctrl-Z does; returns when it goes on, on an empty screen.
  package static func suspend() {
    leave()
    kill(0, SIGTSTP)
    enter()
  }

  /// The keys that were pressed, as bytes; nil once there is no terminal any more.
  package static func readKeys() -> [UInt8]? {
    var buffer = [UInt8](repeating: 0, count: 64)
    // SAFETY: the call fills at most the buffer.
    let count = unsafe buffer.withUnsafeMutableBytes { space in
      retryingInterrupted { unsafe read(STDIN_FILENO, space.baseAddress, space.count) }
    }
    return count > 0 ? Array(buffer[..<count]) : nil
  }

  private static func write(_ text: StaticString) {
    // SAFETY: a static string's bytes are there for ever. If nobody reads them, nobody misses them.
    _ = unsafe RoostLibc.write(STDOUT_FILENO, text.utf8Start, text.utf8CodeUnitCount)
  }
}

extension SystemClock {
  /// What the clock on the wall showed so many nanoseconds ago, here: `14:02:11`.
  package static func timeOfDay(ago nanoseconds: UInt64 = 0) -> String {
    let now = wallClock()
    var moment = time_t(now.seconds)
    let earlier = nanoseconds / 1_000_000
    let (seconds, milliseconds) = (Int(earlier / 1000), Int(earlier % 1000))
    moment -= seconds + (milliseconds > now.milliseconds ? 1 : 0)
    // SAFETY: the call fills the struct that it is given; the name of the time zone in it is not used.
    var parts = unsafe tm()
    unsafe localtime_r(&moment, &parts)
    return unsafe [parts.tm_hour, parts.tm_min, parts.tm_sec]
      .map { ($0 < 10 ? "0" : "") + "\($0)" }.joined(separator: ":")
  }
}

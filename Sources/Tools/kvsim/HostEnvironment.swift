import RoostLibc
import RoostPlatform

/// Access to the real clock, standard streams, and files.
enum HostEnvironment {
  private static let start = ContinuousClock.now

  /// The number of seconds since this property was first read.
  static var elapsedSeconds: Double { (ContinuousClock.now - start) / .seconds(1) }

  /// The shell word that runs this program.
  static var command: String { "'\(String(decoding: Process.executablePath, as: UTF8.self))'" }

  /// Blocks the thread for a tenth of a second.
  static func pause() { usleep(100_000) }

  /// Flushes all output streams.
  static func flush() { fflush(nil) }

  /// Reads a file, or returns `nil` if it's unreadable, exceeds 1 MiB, or isn't valid UTF-8.
  static func read(_ file: String) -> String? {
    let bytes = try? WholeFile.read(Array(file.utf8), limit: 1 << 20)
    return bytes.flatMap { String(validating: $0, as: UTF8.self) }
  }

  /// Writes `text` to a file and returns whether the write succeeded.
  static func write(_ text: String, to file: String) -> Bool {
    guard let stream = unsafe fopen(file, "w") else { return false }
    let bytes = Array(text.utf8)
    // SAFETY: `bytes` outlives the call, and the stream is closed exactly once.
    let count = unsafe fwrite(bytes, 1, bytes.count, stream)
    return unsafe fclose(stream) == 0 && count == bytes.count
  }
}

/// Formats a nonnegative number with one decimal place.
func formatDecimal(_ number: Double) -> String {
  let tenths = Int((number * 10).rounded())
  return "\(tenths / 10).\(tenths % 10)"
}

package import RoostPlatform
import RoostLibc

/// The lines of a file or of standard input, one after another, so that a file may be larger than the memory.
package final class InputLines {
  /// Kept open for as long as lines are read; nil for standard input.
  private let file: Descriptor?
  private let number: Int32
  private let name: String
  private let limit: Int
  private var buffer: [UInt8] = []
  private var offset = 0
  private var isAtEnd = false

  /// Opens a file, or standard input if there is no path; a line may have `limit` bytes.
  package init(of path: [UInt8]?, limit: Int) throws(SystemError) {
    self.limit = limit
    guard let path else {
      file = nil
      number = STDIN_FILENO
      name = "standard input"
      return
    }
    name = String(decoding: path, as: UTF8.self)
    let file = try WholeFile.open(path)
    number = file.number
    self.file = consume file
  }

  /// The next line without its end; nil behind the last one.
  package func next() throws(SystemError) -> [UInt8]? {
    var looked = offset
    while true {
      if let end = buffer[looked...].firstIndex(of: 10) {
        defer { offset = end + 1 }
        return Array(buffer[offset..<end])
      }
      looked = buffer.count
      guard !isAtEnd else {
        defer { offset = buffer.count }
        return offset < buffer.count ? Array(buffer[offset...]) : nil
      }
      guard buffer.count - offset <= limit else { throw SystemError(name, errno: E2BIG) }
      looked -= offset
      buffer.removeFirst(offset)
      offset = 0
      try fill()
    }
  }

  private func fill() throws(SystemError) {
    var space = [UInt8](repeating: 0, count: 1 << 18)
    // SAFETY: the call fills at most the buffer.
    let count = unsafe space.withUnsafeMutableBytes { space in
      retryingInterrupted {
        unsafe read(number, space.baseAddress, space.count)
      }
    }
    guard count >= 0 else { throw SystemError(name) }
    isAtEnd = count == 0
    buffer += space[..<count]
  }
}

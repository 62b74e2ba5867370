package import RoostPlatform
import RoostLibc

/// Reads lines from a file or standard input without loading all of it into memory.
package final class InputLines {
  /// The open file, or `nil` when reading standard input.
  private let file: Descriptor?
  private let descriptor: Int32
  private let name: String
  private let limit: Int
  private var buffer: [UInt8] = []
  private var offset = 0
  private var isAtEnd = false

  /// Opens `path`, or standard input if it is `nil`, with a maximum line length of `limit` bytes.
  package init(of path: [UInt8]?, limit: Int) throws(SystemError) {
    self.limit = limit
    guard let path else {
      file = nil
      descriptor = STDIN_FILENO
      name = "standard input"
      return
    }
    name = String(decoding: path, as: UTF8.self)
    let file = try WholeFile.open(path)
    descriptor = file.rawValue
    self.file = consume file
  }

  /// Returns the next line without its newline, or `nil` at EOF.
  package func next() throws(SystemError) -> [UInt8]? {
    var searchStart = offset
    while true {
      if let end = buffer[searchStart...].firstIndex(of: 10) {
        defer { offset = end + 1 }
        return Array(buffer[offset..<end])
      }
      searchStart = buffer.count
      guard !isAtEnd else {
        defer { offset = buffer.count }
        return offset < buffer.count ? Array(buffer[offset...]) : nil
      }
      guard buffer.count - offset <= limit else { throw SystemError(name, errno: E2BIG) }
      searchStart -= offset
      buffer.removeFirst(offset)
      offset = 0
      try fill()
    }
  }

  private func fill() throws(SystemError) {
    var chunk = [UInt8](repeating: 0, count: 1 << 18)
    // SAFETY: `read` writes at most `chunk.count` bytes.
    let count = unsafe chunk.withUnsafeMutableBytes { chunk in
      retryOnInterrupt {
        unsafe read(descriptor, chunk.baseAddress, chunk.count)
      }
    }
    guard count >= 0 else { throw SystemError(name) }
    isAtEnd = count == 0
    buffer += chunk[..<count]
  }
}

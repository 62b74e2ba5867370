import Foundation
import Synchronization

/// A thread-safe collector of log lines.
final class LogRecorder: Sendable {
  private let lines = Mutex<[String]>([])

  func add(_ line: String) { lines.withLock { $0.append(line) } }

  func firstLine(containing text: String) -> String? {
    lines.withLock { $0.first { $0.contains(text) } }
  }

  func contains(_ text: String) -> Bool { firstLine(containing: text) != nil }
}

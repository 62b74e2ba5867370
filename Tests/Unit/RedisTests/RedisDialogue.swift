import RoostRedis
import TestSupport
import Testing

/// A client that types lines, and what it is answered.
///
/// A dialogue has a line for each command and, behind ` -> `, the answer as RESP with spaces for line breaks.
struct RedisDialogue {
  var server = LoneServer(speaking: RedisCodec())

  /// Sends a line, and answers what came back.
  mutating func say(_ line: String) -> String { Self.shown(server.send(line + "\n")) }

  /// Sends a command whose words may hold anything.
  mutating func call(_ words: String...) -> String { Self.shown(server.send(Self.array(words))) }

  static func array(_ words: [String]) -> [UInt8] {
    Array(
      ("*\(words.count)\r\n" + words.map { "$\($0.utf8.count)\r\n\($0)\r\n" }.joined()).utf8
    )
  }

  static func shown(_ answer: String) -> String {
    answer.split(separator: "\r\n", omittingEmptySubsequences: false).dropLast()
      .joined(separator: " ")
  }

  mutating func hold(_ dialogue: String, sourceLocation: SourceLocation = #_sourceLocation) {
    for line in dialogue.split(separator: "\n") {
      guard let arrow = line.firstRange(of: " -> ") else {
        Issue.record("no answer is expected: \(line)", sourceLocation: sourceLocation)
        continue
      }
      let answer = say(String(line[..<arrow.lowerBound]))
      #expect(answer == line[arrow.upperBound...], "\(line)", sourceLocation: sourceLocation)
    }
  }
}

import RoostRedis
import TestSupport
import Testing

/// A test client that sends Redis commands to an in-memory server.
///
/// Each line of a transcript has the form `COMMAND -> REPLY`, where the reply is RESP with spaces
/// in place of CRLF.
struct RedisTestClient {
  var server = CodecTestServer(codec: RedisCodec())

  /// Sends an inline command and returns the reply.
  mutating func send(_ line: String) -> String { Self.flatten(server.send(line + "\n")) }

  /// Sends a command as a binary-safe RESP array and returns the reply.
  mutating func call(_ arguments: String...) -> String {
    Self.flatten(server.send(Self.encode(arguments)))
  }

  static func encode(_ arguments: [String]) -> [UInt8] {
    Array(
      ("*\(arguments.count)\r\n" + arguments.map { "$\($0.utf8.count)\r\n\($0)\r\n" }.joined()).utf8
    )
  }

  static func flatten(_ reply: String) -> String {
    reply.split(separator: "\r\n", omittingEmptySubsequences: false).dropLast()
      .joined(separator: " ")
  }

  mutating func expectTranscript(
    _ transcript: String,
    sourceLocation: SourceLocation = #_sourceLocation
  ) {
    for line in transcript.split(separator: "\n") {
      guard let arrow = line.firstRange(of: " -> ") else {
        Issue.record("missing ' -> ' in transcript line: \(line)", sourceLocation: sourceLocation)
        continue
      }
      let reply = send(String(line[..<arrow.lowerBound]))
      #expect(reply == line[arrow.upperBound...], "\(line)", sourceLocation: sourceLocation)
    }
  }
}

import Foundation
import TestSupport
import Testing

/// Runs the files in `Transcripts`, whose replies are those of Redis 7.0.
///
/// `== NAME` starts a section, which gets an empty server, and `#` starts a comment. Besides the
/// commands that ``RedisTestClient`` describes, a section may contain these lines:
///
///     @wait MILLISECONDS  advance the clock
///     @put KEY VALUE      write a native key
///     @race KEY VALUE     write a native key just before the client's next commit
@Suite struct RedisTranscriptTests {
  @Test(arguments: ["commands", "collections", "transactions"])
  func repliesMatchTranscript(name: String) throws {
    let url = repositoryRoot.appending(path: "Tests/Unit/RedisTests/Transcripts/\(name).txt")
    let lines = try String(contentsOf: url, encoding: .utf8).components(separatedBy: "\n")
    var client = RedisTestClient()
    for (number, line) in zip(1..., lines) where !line.isEmpty && !line.hasPrefix("#") {
      let words = line.components(separatedBy: " ")
      switch words[0] {
      case "==": client = RedisTestClient()
      case "@wait": client.server.advanceTime(.milliseconds(try #require(Int(words[1]))))
      case "@put": client.server.put(words[1], words[2])
      case "@race": client.server.concurrentWrite = (words[1], words[2])
      default:
        let location = SourceLocation(
          fileID: "RedisTests/\(name).txt",
          filePath: url.path,
          line: number,
          column: 1
        )
        client.expectTranscript(line, sourceLocation: location)
      }
    }
  }
}

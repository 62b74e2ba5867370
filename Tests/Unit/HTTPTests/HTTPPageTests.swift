import RoostBase
import RoostCodec
import Foundation
import TestSupport
import Testing

/// What Docs/reference/HTTP.md tells a reader to type works, and prints what stands there.
@Suite struct HTTPPageTests {
  private struct Example {
    let commands: [String]
    let output: String?
  }

  private static func file(_ path: String) throws -> String {
    let root = repositoryRoot
    return try String(contentsOf: root.appendingPathComponent(path), encoding: .utf8)
  }

  /// The fences marked `sh`, each with the one marked `text` that follows at once.
  private static func examples() throws -> [Example] {
    let parts = try file("Docs/reference/HTTP.md").components(separatedBy: "```")
    return parts.indices.filter { $0 % 2 == 1 && parts[$0].hasPrefix("sh\n") }.map { place in
      let commands = parts[place].split(separator: "\n").dropFirst().map(String.init)
      let next = place + 2 < parts.count ? parts[place + 2] : ""
      let isAnswered = parts[place + 1] == "\n" && next.hasPrefix("text\n")
      return Example(commands: commands, output: isAnswered ? String(next.dropFirst(5)) : nil)
    }
  }

  /// The words of a command line, as a shell takes quotes away.
  private static func words(_ line: String) -> [String] {
    line.split(separator: "'", omittingEmptySubsequences: false).enumerated().flatMap {
      place,
      part in
      place % 2 == 1 ? [String(part)] : part.split(separator: " ").map(String.init)
    }
  }

  /// What `curl` would send for a line of the page.
  private static func request(_ line: String) -> (head: String, fields: [String], body: String) {
    var words = words(line)[...]
    var (method, path, body) = ("GET", "", "")
    var fields: [String] = []
    while let word = words.popFirst() {
      switch word {
      case "curl", "-N": continue
      case "-X": method = words.popFirst() ?? ""
      case "-H": fields.append(words.popFirst() ?? "")
      case "--data-binary": body = words.popFirst() ?? ""
      case "-d": (method, body) = ("POST", words.popFirst() ?? "")
      default: path = String(word.drop { $0 != "/" })
      }
    }
    return ("\(method) \(path)", fields, body)
  }

  // Invariants: K3.
  @Test func everyCommandPrintsWhatThePageSays() throws {
    var server = LoneServer()
    var count = 0
    for example in try Self.examples() {
      for command in example.commands {
        let (head, fields, body) = Self.request(command)
        var answer = server.ask(head, fields, body: body)
        answer.body += server.wait(.milliseconds(1))
        let isRefusal = example.output?.hasPrefix("{\"error\"") == true
        #expect(answer.status.hasPrefix("200") != isRefusal, "\(command): \(answer)")
        if let output = example.output {
          #expect(answer.body.trimmingSuffix("\n") == output.trimmingSuffix("\n"), "\(command)")
        }
        if server.isClosed || server.codec.isPaused { server.reconnect() }
        count += 1
      }
    }
    #expect(count > 20)
  }

  @Test func thePageIsWhatItsPolicyAllows() throws {
    var server = LoneServer()
    let answer = server.send("GET / HTTP/1.1\nHost: localhost\n\n")
    let page = try Self.file("Sources/Frontends/CPage/page.html")
    #expect(answer.hasSuffix(page))
    #expect(answer.contains("Content-Security-Policy: default-src 'none'; script-src 'sha256-"))
    for danger in [
      "innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(",
      "http://www.google", "https://",
    ] {
      #expect(!page.contains(danger), "the page has \(danger)")
    }
    #expect(page.components(separatedBy: "<script").count == 2)
  }

  @Test func theHashIsTheStandards() {
    func hex(_ text: String) -> String {
      SHA256.hash(Array(text.utf8)[...]).map {
        String($0 >> 4, radix: 16) + String($0 & 15, radix: 16)
      }
      .joined()
    }
    #expect(hex("") == "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855")
    #expect(hex("abc") == "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad")
    let long = "abcdbcdecdefdefgefghfghighijhijkijkljklmklmnlmnomnopnopq"
    #expect(hex(long) == "248d6a61d20638b8e5c026930c3e6039a33ce45964ff2167f6ecedd419db06c1")
  }
}

extension String {
  /// Without the line ends at its end.
  fileprivate func trimmingSuffix(_ character: Character) -> Substring {
    self[..<(lastIndex { $0 != character }.map { index(after: $0) } ?? startIndex)]
  }
}

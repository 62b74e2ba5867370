import RoostBase
import RoostCodec
import Foundation
import TestSupport
import Testing

/// Tests the examples in Docs/reference/HTTP.md.
@Suite struct HTTPPageTests {
  private struct Example {
    let commands: [String]
    let output: String?
  }

  private static func readFile(_ path: String) throws -> String {
    let root = repositoryRoot
    return try String(contentsOf: root.appendingPathComponent(path), encoding: .utf8)
  }

  /// Returns each `sh` code block, paired with the `text` block that immediately follows it, if
  /// any.
  private static func examples() throws -> [Example] {
    let parts = try readFile("Docs/reference/HTTP.md").components(separatedBy: "```")
    return parts.indices.filter { $0 % 2 == 1 && parts[$0].hasPrefix("sh\n") }.map { index in
      let commands = parts[index].split(separator: "\n").dropFirst().map(String.init)
      let next = index + 2 < parts.count ? parts[index + 2] : ""
      let hasOutput = parts[index + 1] == "\n" && next.hasPrefix("text\n")
      return Example(commands: commands, output: hasOutput ? String(next.dropFirst(5)) : nil)
    }
  }

  /// Splits a command line into arguments, handling single quotes as a shell would.
  private static func splitArguments(_ line: String) -> [String] {
    line.split(separator: "'", omittingEmptySubsequences: false).enumerated().flatMap {
      index,
      part in
      index % 2 == 1 ? [String(part)] : part.split(separator: " ").map(String.init)
    }
  }

  /// Returns the HTTP request that a `curl` command line would send.
  private static func request(_ line: String) -> (head: String, fields: [String], body: String) {
    var arguments = splitArguments(line)[...]
    var method = "GET"
    var path = ""
    var body = ""
    var fields: [String] = []
    while let argument = arguments.popFirst() {
      switch argument {
      case "curl", "-N": continue
      case "-X": method = arguments.popFirst() ?? ""
      case "-H": fields.append(arguments.popFirst() ?? "")
      case "--data-binary": body = arguments.popFirst() ?? ""
      case "-d":
        method = "POST"
        body = arguments.popFirst() ?? ""
      default: path = String(argument.drop { $0 != "/" })
      }
    }
    return ("\(method) \(path)", fields, body)
  }

  // Invariants: K3.
  @Test func curlExamplesMatchDocumentedOutput() throws {
    var server = CodecTestServer()
    var count = 0
    for example in try Self.examples() {
      for command in example.commands {
        let (head, fields, body) = Self.request(command)
        var response = server.sendRequest(head, fields, body: body)
        response.body += server.wait(.milliseconds(1))
        let expectsError = example.output?.hasPrefix("{\"error\"") == true
        #expect(response.status.hasPrefix("200") != expectsError, "\(command): \(response)")
        if let output = example.output {
          #expect(response.body.trimmingSuffix("\n") == output.trimmingSuffix("\n"), "\(command)")
        }
        if server.isClosed || server.codec.isPaused { server.reconnect() }
        count += 1
      }
    }
    #expect(count > 20)
  }

  @Test func sha256MatchesStandardTestVectors() {
    func hex(_ text: String) -> String {
      SHA256.hash(Array(text.utf8)[...]).map {
        String($0 >> 4, radix: 16) + String($0 & 15, radix: 16)
      }
      .joined()
    }
    #expect(hex("") == "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855")
    #expect(hex("abc") == "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad")
    let twoBlockInput = "abcdbcdecdefdefgefghfghighijhijkijkljklmklmnlmnomnopnopq"
    #expect(
      hex(twoBlockInput) == "248d6a61d20638b8e5c026930c3e6039a33ce45964ff2167f6ecedd419db06c1"
    )
  }
}

extension String {
  /// Returns the string with all trailing occurrences of `character` removed.
  fileprivate func trimmingSuffix(_ character: Character) -> Substring {
    self[..<(lastIndex { $0 != character }.map { index(after: $0) } ?? startIndex)]
  }
}

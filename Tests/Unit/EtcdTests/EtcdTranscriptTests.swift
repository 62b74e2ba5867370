import Foundation
import RoostEtcd
import RoostHTTP
import RoostWire
import TestSupport
import Testing

/// Runs the scenario files in `Transcripts` against the JSON gateway.
///
/// A file may contain these directives:
///
///     METHOD TARGET [| HEADER]... [<- BODY]  send a request, and print the status and body
///     wait MILLISECONDS       advance the clock, and print what the server sent
///     reset                   start over with an empty store
///     put KEY VALUE           write a key as another client
///     auth RULE               enable auth for the tokens `root` and `app`, and give `app` the rule
///     lose-quorum             fail all requests, until `recover`
///     fall-behind             answer all requests with `busy`, until `recover`
///
/// Text in single quotes stands for a Base64 string, and the output shows line endings as escapes.
@Suite struct EtcdTranscriptTests {
  private var server = CodecTestServer(routes: [.etcdGateway])

  @Test(arguments: Scenario.files(in: "Transcripts"))
  mutating func responsesMatchTranscript(path: String) throws {
    let (expected, actual) = try Scenario(path: path).run { execute($0) }
    let matches = expected == actual
    #expect(matches, "\(Scenario.firstDifference(expected, actual))")
  }

  private mutating func execute(_ line: String) -> [String] {
    let directive = Directive(line)
    switch (directive.command, directive.numbers.first) {
    case ("GET", _), ("PUT", _), ("POST", _): return request(line)
    case ("wait", let milliseconds?): return wait(.milliseconds(milliseconds))
    case ("reset", _): server = CodecTestServer(routes: [.etcdGateway])
    case ("put", _): server.put(directive.words[1], directive.words[2])
    case ("auth", _): server.enableAuth(rules: [directive.words[1...].joined(separator: " ")])
    case ("lose-quorum", _): server.failure = .noQuorum
    case ("fall-behind", _): server.failure = .busy
    case ("recover", _): server.failure = nil
    default: Issue.record("invalid directive: \(line)")
    }
    return []
  }

  private mutating func request(_ line: String) -> [String] {
    let parts = line.split(separator: " <- ", maxSplits: 1).map(String.init)
    let head = parts[0].split(separator: " | ").map(String.init)
    let content = (parts.count > 1 ? parts[1] : "").replacing(/'([^']*)'/) { match in
      "\"\(Data(match.output.1.utf8).base64EncodedString())\""
    }
    let (status, body) = server.sendRequest(head[0], Array(head[1...]), body: content)
    return show(body.isEmpty ? status : status + " " + body)
  }

  private mutating func wait(_ duration: Duration) -> [String] {
    let output = server.wait(duration)
    guard output.hasPrefix("HTTP/1.1 "), let end = output.firstRange(of: "\r\n\r\n") else {
      return show(output)
    }
    let status = output.dropFirst("HTTP/1.1 ".count).prefix { $0 != "\r\n" }
    return show("\(status) \(output[end.upperBound...])")
  }

  private func show(_ output: String) -> [String] {
    let text = output.replacing(/("key":|"value":|"keys":\[)"([^"]*)"/) { match -> String in
      let (field, name, base64) = match.output
      guard let bytes = Data(base64Encoded: String(base64)) else { return String(field) }
      return "\(name)'\(String(decoding: bytes, as: UTF8.self))'"
    }
    let escaped = text.map { $0 == "\r\n" ? "\\r\\n\n" : $0 == "\n" ? "\\n\n" : String($0) }
    let lines = escaped.joined().split(separator: "\n").map(String.init)
    return lines.isEmpty ? ["(no output)"] : lines
  }
}

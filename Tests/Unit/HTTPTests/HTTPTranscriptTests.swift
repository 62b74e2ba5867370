import RoostBase
import RoostWire
import TestSupport
import Testing

/// Runs the scenario files in `Transcripts`.
///
/// A file may contain these directives:
///
///     METHOD TARGET [| HEADER]... [<- BODY]  send a request, and print the status and body
///     raw TEXT                send TEXT, in which `\n` is a CRLF, and print the whole response
///     wait MILLISECONDS       advance the clock, and print what the server sent
///     reset                   start over with an empty store
///     reconnect               replace the connection
///     disconnect              reset the connection, so that the codec notices, and replace it
///     put KEY VALUE           write a key as another client
///     auth [RULE]             enable auth for the tokens `root` and `app`, and give `app` the rule
///     fail ERROR [acquire]    fail all requests or only lock acquisitions, until `recover`
///     drop                    drop all requests, until `recover`
///     lag MILLISECONDS        make the codec's estimate of the cluster time too low
///
/// The output shows line endings as escapes, and ends with `(closed)` if the connection is closed.
@Suite struct HTTPTranscriptTests {
  private var server = CodecTestServer()
  private var lastRequest = ""

  @Test(arguments: Scenario.files(in: "Transcripts"))
  mutating func responsesMatchTranscript(path: String) throws {
    let (expected, actual) = try Scenario(path: path).run { execute($0) }
    let matches = expected == actual
    #expect(matches, "\(Scenario.firstDifference(expected, actual))")
  }

  private mutating func execute(_ line: String) -> [String] {
    let directive = Directive(line)
    let argument = String(line.dropFirst(directive.command.count + 1))
    switch (directive.command, directive.numbers.first) {
    case ("GET", _), ("PUT", _), ("POST", _), ("DELETE", _): return request(line)
    case ("raw", _):
      lastRequest = argument
      let response = server.send(argument.replacing("\\n", with: "\n"))
      return show(response)
    case ("wait", let milliseconds?): return wait(.milliseconds(milliseconds))
    case ("reset", _): server = CodecTestServer()
    case ("reconnect", _): server.reconnect()
    case ("disconnect", _):
      server.resetConnection()
      server.reconnect()
    case ("put", _): server.put(directive.words[1], directive.words[2])
    case ("auth", _): server.enableAuth(rules: argument.isEmpty ? [] : [argument])
    case ("fail", _):
      let code = ErrorCode.allCases.first { "\($0)" == directive.words[1] }
      if code == nil { Issue.record("unknown error code: \(line)") }
      if directive.has("acquire") {
        server.failures[.acquire] = code
      } else {
        server.failure = code
      }
    case ("drop", _): server.dropsRequests = true
    case ("recover", _):
      server.failure = nil
      server.failures = [:]
      server.dropsRequests = false
    case ("lag", let milliseconds?): server.clusterTimeLag = .milliseconds(milliseconds)
    default: Issue.record("invalid directive: \(line)")
    }
    return []
  }

  private mutating func request(_ line: String) -> [String] {
    let parts = line.split(separator: " <- ", maxSplits: 1).map(String.init)
    let head = parts[0].split(separator: " | ").map(String.init)
    let content = parts.count > 1 ? parts[1] : ""
    lastRequest = head[0]
    let (status, body) = server.sendRequest(head[0], Array(head[1...]), body: content)
    return show(body.isEmpty ? status : status + " " + body)
  }

  private mutating func wait(_ duration: Duration) -> [String] {
    let output = server.wait(duration)
    guard output.hasPrefix("HTTP/1.1 "), let end = output.firstRange(of: "\r\n\r\n") else {
      OpenAPISchema.check(output, "200", to: lastRequest)
      return show(output)
    }
    let status = output.dropFirst("HTTP/1.1 ".count).prefix { $0 != "\r\n" }
    OpenAPISchema.check(String(output[end.upperBound...]), String(status), to: lastRequest)
    return show("\(status) \(output[end.upperBound...])")
  }

  private func show(_ output: String) -> [String] {
    let escaped = output.map { $0 == "\r\n" ? "\\r\\n\n" : $0 == "\n" ? "\\n\n" : String($0) }
    let lines = escaped.joined().split(separator: "\n").map(String.init)
    return (lines.isEmpty ? ["(no output)"] : lines) + (server.isClosed ? ["(closed)"] : [])
  }
}

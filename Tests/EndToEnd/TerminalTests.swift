import Foundation
import TestSupport
import Testing

/// What only a person at a terminal sees: tables, colours and questions.
@Suite(.inTurn) struct TerminalTests {
  /// Keys that somebody presses once they have seen some words, in their order.
  private struct Typing {
    let after: [String]
    let keys: String

    /// Whether `text` shows all the words.
    func isDue(after text: Substring) -> Bool {
      var rest = text
      for words in after {
        guard let place = rest.range(of: words) else { return false }
        rest = rest[place.upperBound...]
      }
      return true
    }
  }

  /// What a command shows on a terminal of 80 columns, and how it ends.
  private struct Screen {
    let code: Int32
    let text: String

    init(
      _ words: [String],
      typing steps: [Typing] = [],
      endpoints: [String],
      environment: [String: String] = [:]
    ) throws {
      let master = unsafe open("/dev/ptmx", O_RDWR | O_NOCTTY | O_CLOEXEC)
      var (isLocked, number): (Int32, Int32) = (0, 0)
      // TIOCSPTLCK and TIOCGPTN, which Swift does not know.
      let hasNumber =
        unsafe ioctl(master, 0x4004_5431, &isLocked) == 0
        && ioctl(master, 0x8004_5430, &number) == 0
      try #require(hasNumber)
      let terminal = unsafe open("/dev/pts/\(number)", O_RDWR | O_NOCTTY | O_CLOEXEC)
      try #require(terminal >= 0)
      var variables = ProcessInfo.processInfo.environment
      variables["KVCTL_ENDPOINTS"] = endpoints.joined(separator: ",")
      (variables["TERM"], variables["NO_COLOR"], variables["LC_ALL"]) = ("xterm", nil, "C.UTF-8")
      let process = try Program(
        Servers.programs + "/kvctl",
        words,
        environment: variables.merging(environment) { $1 },
        input: .descriptor(terminal),
        output: .descriptor(terminal),
        complaints: .descriptor(terminal)
      )
      close(terminal)
      var (bytes, buffer) = ([UInt8](), [UInt8](repeating: 0, count: 4096))
      var (steps, seen) = (steps[...], 0)
      while true {
        let text = String(decoding: bytes[seen...], as: UTF8.self)
        if let step = steps.first, step.isDue(after: text[...]) {
          steps.removeFirst()
          seen = bytes.count
          FileHandle(fileDescriptor: master).write(Data(step.keys.utf8))
        }
        let count = unsafe read(master, &buffer, buffer.count)
        // The terminal's other side has gone.
        if count <= 0 { break }
        bytes += buffer[..<count]
      }
      close(master)
      code = process.end()
      text = String(decoding: bytes, as: UTF8.self)
    }
  }

  @Test(.timeLimit(.minutes(2))) func coloursAndTablesAreForPeople() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let to = servers.endpoints
    let status = try Screen(["status"], endpoints: to)
    #expect(
      status.code == 0 && status.text.contains("\u{1B}[32mThe only node serves."),
      "\(status)"
    )
    let plain = try Screen(["status"], endpoints: to, environment: ["NO_COLOR": "1"])
    #expect(plain.text.hasPrefix("The only node serves.") && !plain.text.contains("\u{1B}["))
    let long = String(repeating: "x", count: 200)
    #expect(try Kvctl(["put", "k", long], endpoints: to).code == 0)
    let table = try Screen(["get", "-r", "k"], endpoints: to, environment: ["NO_COLOR": "1"])
    let lines = table.text.components(separatedBy: "\r\n")
    #expect(
      lines.first == "KEY  VALUE" && lines[1].count == 80 && lines[1].hasSuffix("x…"),
      "\(table)"
    )
  }

  @Test(.timeLimit(.minutes(2))) func aQuestionNamesTheClusterAndEnterMeansNo() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let to = servers.endpoints
    for key in ["a/1", "a/2"] { #expect(try Kvctl(["put", key, "v"], endpoints: to).code == 0) }
    let no = try Screen(
      ["rm", "-r", "a/"],
      typing: [Typing(after: ["[y/N]"], keys: "\n")],
      endpoints: to
    )
    #expect(no.code == 4 && no.text.contains("Delete 2 keys that begin with a/ in \(to[0])? [y/N]"))
    #expect(try Kvctl(["get", "-r", "a/", "--count"], endpoints: to).output == "2\n")
    let yes = try Screen(
      ["rm", "-r", "a/"],
      typing: [Typing(after: ["[y/N]"], keys: "y\n")],
      endpoints: to
    )
    #expect(yes.code == 0 && yes.text.contains("2 keys deleted"), "\(yes)")
  }

  @Test(.timeLimit(.minutes(2))) func theShellCompletesAndRemembers() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let environment = ["ROOST_HOME": servers.folder + "/home", "NO_COLOR": "1"]
    // Tab completes the key; Ctrl-D ends the shell.
    let steps = [
      Typing(after: ["> "], keys: "put greeting 'hello there'\r"),
      Typing(after: ["revision 1", "> "], keys: "get gree\t\r"),
      Typing(after: ["\nhello there", "> "], keys: "\u{4}"),
    ]
    let shell = try Screen(
      ["shell"],
      typing: steps,
      endpoints: servers.endpoints,
      environment: environment
    )
    #expect(shell.code == 0 && shell.text.contains("\r\nhello there\r\n"), "\(shell)")
    let history = try String(contentsOfFile: servers.folder + "/home/history", encoding: .utf8)
    #expect(history == "put greeting 'hello there'\nget greeting \n")
  }
}

import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests `kvctl` features that require a terminal: tables, colors, and prompts.
@Suite(.realTime, .hangTimeout) struct TerminalTests {
  /// Keystrokes to send once the strings in `after` have appeared in the output.
  private struct InputStep {
    let after: [String]
    let keys: String
    /// An action to perform before typing.
    var prepare: () throws -> Void = {}

    /// Returns whether `text` contains all the expected strings in order.
    func isDue(after text: Substring) -> Bool {
      var remaining = text
      for expected in after {
        guard let range = remaining.range(of: expected) else { return false }
        remaining = remaining[range.upperBound...]
      }
      return true
    }
  }

  /// The output and exit code of a `kvctl` command run on an 80-column pseudoterminal.
  private struct TerminalSession {
    let code: Int32
    let text: String

    init(
      _ arguments: [String],
      typing steps: [InputStep] = [],
      endpoints: [String],
      environment: [String: String] = [:]
    ) throws {
      let master = unsafe open("/dev/ptmx", O_RDWR | O_NOCTTY | O_CLOEXEC)
      var isLocked: Int32 = 0
      var ptyNumber: Int32 = 0
      // Swift doesn't import the TIOCSPTLCK and TIOCGPTN macros, so use their values.
      let didOpenPTY =
        unsafe ioctl(master, 0x4004_5431, &isLocked) == 0
        && ioctl(master, 0x8004_5430, &ptyNumber) == 0
      try #require(didOpenPTY)
      let terminal = unsafe open("/dev/pts/\(ptyNumber)", O_RDWR | O_NOCTTY | O_CLOEXEC)
      try #require(terminal >= 0)
      var variables = Kvctl.environment
      variables["ROOST_ENDPOINTS"] = endpoints.joined(separator: ",")
      variables["TERM"] = "xterm"
      variables["NO_COLOR"] = nil
      variables["LC_ALL"] = "C.UTF-8"
      let process = try TestProcess(
        Servers.binaryDirectory + "/kvctl",
        arguments,
        environment: variables.merging(environment) { $1 },
        input: .descriptor(terminal),
        output: .descriptor(terminal),
        standardError: .descriptor(terminal)
      )
      close(terminal)
      var bytes = [UInt8]()
      var buffer = [UInt8](repeating: 0, count: 4096)
      var steps = steps[...]
      var consumedCount = 0
      while true {
        let text = String(decoding: bytes[consumedCount...], as: UTF8.self)
        if let step = steps.first, step.isDue(after: text[...]) {
          steps.removeFirst()
          consumedCount = bytes.count
          try step.prepare()
          FileHandle(fileDescriptor: master).write(Data(step.keys.utf8))
        }
        let count = unsafe read(master, &buffer, buffer.count)
        // The child process has closed the terminal.
        if count <= 0 { break }
        bytes += buffer[..<count]
      }
      close(master)
      code = process.waitForExit()
      text = String(decoding: bytes, as: UTF8.self)
    }
  }

  @Test func printsColorsAndTablesOnTerminal() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let endpoints = servers.endpoints
    let status = try TerminalSession(["status"], endpoints: endpoints)
    #expect(
      status.code == 0 && status.text.contains("\u{1B}[32mThe only node is healthy."),
      "\(status)"
    )
    let plain = try TerminalSession(
      ["status"],
      endpoints: endpoints,
      environment: ["NO_COLOR": "1"]
    )
    #expect(plain.text.hasPrefix("The only node is healthy.") && !plain.text.contains("\u{1B}["))
    let longValue = String(repeating: "x", count: 200)
    #expect(try Kvctl(["put", "k", longValue], endpoints: endpoints).code == 0)
    let table = try TerminalSession(
      ["get", "-r", "k"],
      endpoints: endpoints,
      environment: ["NO_COLOR": "1"]
    )
    let lines = table.text.components(separatedBy: "\r\n")
    #expect(
      lines.first == "KEY  VALUE" && lines[1].count == 80 && lines[1].hasSuffix("x…"),
      "\(table)"
    )
  }

  @Test func confirmationPromptNamesClusterAndDefaultsToNo() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let endpoints = servers.endpoints
    for key in ["a/1", "a/2"] {
      #expect(try Kvctl(["put", key, "v"], endpoints: endpoints).code == 0)
    }
    let declined = try TerminalSession(
      ["rm", "-r", "a/"],
      typing: [InputStep(after: ["[y/N]"], keys: "\n")],
      endpoints: endpoints
    )
    #expect(
      declined.code == 4
        && declined.text.contains("Delete 2 keys with prefix a/ in \(endpoints[0])? [y/N]")
    )
    #expect(try Kvctl(["get", "-r", "a/", "--count"], endpoints: endpoints).output == "2\n")
    let confirmed = try TerminalSession(
      ["rm", "-r", "a/"],
      typing: [InputStep(after: ["[y/N]"], keys: "y\n")],
      endpoints: endpoints
    )
    #expect(confirmed.code == 0 && confirmed.text.contains("2 keys deleted"), "\(confirmed)")
  }

  @Test func holderReleaseSparesHolderThatArrivedDuringPrompt() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let session = KvctlSession(servers: servers)
    func hold(_ file: String) throws {
      try session.require(
        """
        { kvctl lock l --ttl 1h -- sh -c 'touch \(file); while [ -e \(file) ]; do sleep 0.1; done' \
        > /dev/null 2>&1 & } && until [ -e \(file) ]; do sleep 0.1; done
        """
      )
    }
    try hold("first")
    let step = InputStep(after: ["[y/N]"], keys: "y\n") {
      try session.require("rm first")
      try hold("second")
    }
    let release = try TerminalSession(
      ["holder", "release", "l"],
      typing: [step],
      endpoints: servers.endpoints
    )
    #expect(release.code == 4 && release.text.contains("have changed"), "\(release)")
    try session.require("kvctl holder list l && rm second && kvctl lock l -- true")
  }

  @Test func declinedPromptIsJSONError() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let declined = try TerminalSession(
      ["auth", "disable", "-o", "json"],
      typing: [InputStep(after: ["[y/N]"], keys: "n\n")],
      endpoints: servers.endpoints
    )
    let suffix = #""code":"declined","outcome":"notExecuted"}"# + "\r\n"
    #expect(declined.code == 4 && declined.text.hasSuffix(suffix), "\(declined)")
  }
}

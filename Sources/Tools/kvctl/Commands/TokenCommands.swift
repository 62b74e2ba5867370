import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
import RoostWire

/// Implements `kvctl token`.
enum TokenCommands {
  static let noun = CLICommand("token", summary: "Manage access tokens", .verbs(verbs))

  private static let verbs = [
    CLICommand("token list [USER]", help: "Lists the labels of tokens.", .remote(list)),
    CLICommand(
      "token create USER",
      help: "Creates a token and prints it, which is possible only once.",
      options: [
        Option("label", .text("LABEL"), help: "Name of the token"),
        Option("ttl", .time, help: "Lifetime of the token, such as 90d (default: unlimited)"),
      ],
      .remote(create)
    ),
    CLICommand(
      "token revoke USER LABEL",
      help: "Revokes a token. The label 'password' revokes the user's password.",
      options: [.yes],
      .remote(revoke)
    ),
  ]

  private static func list(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    var rows = Rows("tokens", ["USER", "LABEL", "EXPIRES IN"])
    func add(_ user: UserInfo) {
      for token in user.tokens {
        let remaining = token.lifetime.map(Field.time) ?? .none
        rows.add([.bytes(user.name), .bytes(token.label), remaining], token.json(user: user.name))
      }
    }
    if arguments.hasPositional {
      add(try await UserCommands.nextUser(&arguments, target))
    } else {
      try await UserCommands.forEachUser(in: target, add)
    }
    return Report(rows, ifEmpty: "no tokens")
  }

  private static func create(_ arguments: inout Arguments, _ target: Target) async throws -> Report
  {
    let name = try arguments.nextBytes("USER")
    let token = NewToken()
    let label = Array((try arguments.value(of: "label") ?? String(token.text.suffix(6))).utf8)
    let ttl = try arguments.time(of: "ttl")?.milliseconds ?? 0
    let change = UserChange.addToken(user: name, label: label, ttl: ttl, token.credential)
    _ = try await target.run { try await $0.applyUserChange(change) }
    var report = token.report(user: name, label: label)
    report.notes = ["Created token \(Escaping.field(label)) for user \(Escaping.field(name))."]
    return report
  }

  private static func revoke(_ arguments: inout Arguments, _ target: Target) async throws -> Report
  {
    let user = try await UserCommands.nextUser(&arguments, target)
    let label = try arguments.nextBytes("LABEL")
    let name = "token \(Escaping.field(label)) of user \(Escaping.field(user.name))"
    guard user.tokens.contains(where: { $0.label == label }) else {
      throw Diagnostic.notFound("\(name) not found", hint: target.hint("token list"))
    }
    try arguments.confirm("Revoke \(name)? Clients that use it lose access.")
    let change = UserChange.removeToken(user: user.name, label: label)
    _ = try await target.run { try await $0.applyUserChange(change) }
    let json = JSON.members(("user", JSON(bytes: user.name)), ("label", JSON(bytes: label)))
    return Report(json, "Revoked \(name).")
  }
}

extension UserInfo.Token {
  /// The remaining time in nanoseconds, or `nil` if the token never expires.
  var lifetime: UInt64? { remaining == .max ? nil : remaining &* 1_000_000 }

  func json(user: [UInt8]? = nil) -> JSON {
    .members(
      ("user", user.map { JSON(bytes: $0) }),
      ("label", JSON(bytes: label)),
      ("remainingSeconds", lifetime.map(JSON.seconds))
    )
  }
}

/// A newly generated access token with 256 random bits.
///
/// The cluster stores only the token's hash.
struct NewToken {
  let text = "roost_" + (0..<4).map { _ in String(hexadecimal: SystemRandom.next()) }.joined()

  var credential: Credential { Credential(token: text) }

  /// Returns a report whose only text is the token, so that it can be redirected to a file.
  func report(user: [UInt8], label: [UInt8]) -> Report {
    Report(
      .members(
        ("user", JSON(bytes: user)),
        ("label", JSON(bytes: label)),
        ("token", .string(text))
      ),
      text
    )
  }
}

import RoostCLI
import RoostBase
import RoostClient
import RoostPlatform
import RoostWire

/// Implements `kvctl users`.
enum UsersCommand {
  static let command = CLICommand(
    name: "users",
    summary: "List users and their permissions",
    help: """
      usage: kvctl users

      Lists users with their rules and token labels.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    try arguments.finish()
    return await target.run { (cluster) async throws in
      var rows = Rows(["USER", "RULES", "TOKENS"], target.format)
      var (cursor, isAuthEnabled): ([UInt8], Bool) = ([], false)
      while case .users(let isEnabled, let users) = try await cluster.inspect(
        .users(after: cursor, limit: 100)
      ) {
        isAuthEnabled = isEnabled
        for user in users { rows.add(row(user), user.json) }
        guard let next = users.last?.name else { break }
        cursor = next
      }
      rows.finish("users", [JSON.Member("rightsAreChecked", .bool(isAuthEnabled))])
      if !isAuthEnabled, target.format == .table {
        Diagnostic.note("Access control is disabled.")
        Diagnostic.hint(target.hint("auth on"))
      }
      return ExitCode.success
    }
  }

  private static func row(_ user: UserInfo) -> [Field] {
    let rules = user.rules.map { "\($0)" }.joined(separator: ", ")
    let tokens = user.tokens.map { token in
      let label = String(decoding: token.label, as: UTF8.self)
      let remaining = Duration.milliseconds(Int64(clamping: token.remaining)).displayText
      return token.remaining == .max ? label : "\(label) (\(remaining) left)"
    }
    return [.bytes(user.name), .text(rules), .text(tokens.joined(separator: ", "))]
  }
}

extension UserInfo {
  fileprivate var json: JSON {
    .members(
      ("name", JSON(bytes: name)),
      ("rules", .array(rules.map { .string("\($0)") })),
      (
        "tokens",
        .array(
          tokens.map { token in
            .members(
              ("label", JSON(bytes: token.label)),
              ("remaining", token.remaining == .max ? nil : .seconds(token.remaining * 1_000_000))
            )
          }
        )
      )
    )
  }
}

/// Implements `kvctl user`.
enum UserCommand {
  private static let actions = ["set", "remove", "token", "password", "revoke", "check"]

  static let command = CLICommand(
    name: "user",
    summary: "Manage a user's permissions and tokens",
    argumentKinds: [.oneOf(actions), .other],
    help: """
      usage: kvctl user set NAME [RULE...]     Set a user's rules, keeping its tokens
             kvctl user remove NAME            Delete a user and its tokens
             kvctl user token NAME [OPTIONS]   Create a token and print it once
             kvctl user password NAME          Set a password for etcd and Redis
                                               clients, from standard input
             kvctl user revoke NAME LABEL      Revoke a token, or 'password'
             kvctl user check NAME RULE        Test a rule; exit with 4 if denied

      Quote each RULE as one argument, such as 'write orders/':

        read [PREFIX]    read and watch keys; all keys if PREFIX is omitted
        write [PREFIX]   read and modify keys
        lock [PREFIX]    acquire locks
        monitor          view status, sessions, leases, and locks
        backup           create backups, which reveal all data; includes monitor
        admin            full access
        inherit USER     inherit another user's permissions
        limit KIND N     limit sessions, leases, locks, or replies (per cluster),
                         watches (per node), or requests or bytes (per node per
                         second)
      """,
    options: [
      Option("label", .text("LABEL"), help: "Name of the new token"),
      Option("expires", .time, help: "Lifetime of the new token, such as 90d (default: unlimited)"),
    ],
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let label = try arguments.value(of: "label")
    let lifetime = try arguments.time(of: "expires")
    let action = try arguments.next("set, remove, token, password, revoke or check")
    guard actions.contains(action) else {
      let hint = action == "list" ? "kvctl users" : "kvctl help user"
      throw UsageError("unknown subcommand 'user \(action)'", hint: hint)
    }
    let name = Array(try arguments.next("NAME").utf8)
    switch action {
    case "token":
      try arguments.finish()
      let ttl = lifetime.map { UInt64($0.milliseconds) } ?? 0
      return await addToken(to: name, label, ttl, target)
    case "password":
      try arguments.finish()
      let salt = PasswordSalt(
        (0..<PasswordSalt.byteCount).map { _ in UInt8(truncatingIfNeeded: SystemRandom.next()) }
      )
      return await change(salt.change(settingPassword: try readPassword(), of: name), target)
    case "check":
      let rule = try parseRule(arguments.next("RULE"))
      try arguments.finish()
      return await check(rule, of: name, target)
    case "set":
      var rules: [UserRule] = []
      while arguments.hasPositional { rules.append(try parseRule(arguments.next("RULE"))) }
      guard rules.count <= CommandLimits.maxRulesPerUser else {
        throw UsageError("too many rules: \(rules.count) (limit: \(CommandLimits.maxRulesPerUser))")
      }
      return await change(.set(name, rules), target)
    case "revoke":
      let label = try arguments.next("LABEL")
      try arguments.finish()
      return await change(.removeToken(user: name, label: Array(label.utf8)), target)
    default:
      try arguments.finish()
      return await change(.remove(name), target)
    }
  }

  /// Reads a password from standard input, without its final newline.
  private static func readPassword() throws(UsageError) -> [UInt8] {
    var password: [UInt8]
    if let terminal = LineTerminal() {
      password = terminal.readSecret(prompt: "Password: ")
      guard password.isEmpty || terminal.readSecret(prompt: "Repeat the password: ") == password
      else {
        throw UsageError("the passwords differ; nothing was changed")
      }
    } else {
      password = try InputValue.read(Array("-".utf8))
      for byte in "\n\r".utf8 where password.last == byte { password.removeLast() }
    }
    guard (1...PasswordSalt.maxPasswordByteCount).contains(password.count) else {
      throw UsageError(
        "password must have 1 to \(PasswordSalt.maxPasswordByteCount) bytes, not \(password.count)"
      )
    }
    return password
  }

  private static func parseRule(_ text: String) throws(UsageError) -> UserRule {
    guard let rule = UserRule(text) else {
      throw UsageError("invalid rule '\(text)' (example: 'write orders/')", hint: "kvctl help user")
    }
    return rule
  }

  private static func change(_ change: UserChange, _ target: Target) async -> Int32 {
    await target.run { (cluster) async throws in
      _ = try await cluster.applyUserChange(change)
      return ExitCode.success
    }
  }

  private static func addToken(
    to name: [UInt8],
    _ label: String?,
    _ ttl: UInt64,
    _ target: Target
  ) async -> Int32 {
    let token = NewToken()
    let label = label ?? token.text.suffix(6)[...].description
    return await target.run { (cluster) async throws in
      _ = try await cluster.applyUserChange(
        .addToken(user: name, label: Array(label.utf8), ttl: ttl, token.credential)
      )
      token.printToken(label, target.format)
      return ExitCode.success
    }
  }

  private static func check(
    _ rule: UserRule,
    of name: [UInt8],
    _ target: Target
  ) async -> Int32 {
    await target.run { (cluster) async throws in
      guard case .permission(let permission) = try await cluster.inspect(.permission(name, rule))
      else {
        throw RoostError(.incompatible, "unexpected response to access control query")
      }
      switch target.format {
      case .json, .jsonl:
        Output.line(
          JSON.members(
            ("allowed", .bool(permission != nil)),
            ("rule", permission.map { .string("\($0.rule)") }),
            ("user", permission.map { JSON(bytes: $0.owner) })
          )
        )
      default:
        let owner =
          permission.map { $0.owner == name ? "" : ", via \(Escaping.field($0.owner))" } ?? ""
        Output.line(permission.map { "yes: \($0.rule)\(owner)" } ?? "no")
      }
      return permission == nil ? ExitCode.checkFailed : ExitCode.success
    }
  }
}

/// A newly generated access token with 256 random bits.
///
/// The cluster stores only the token's hash.
struct NewToken {
  let text: String

  init() {
    let digits = (0..<4).map { _ in String(hexadecimal: SystemRandom.next()) }
    text = "roost_" + digits.joined()
  }

  var credential: Credential { Credential(token: text) }

  func printToken(_ label: String, _ format: Format) {
    switch format {
    case .json, .jsonl:
      Output.line(JSON.members(("label", .string(label)), ("token", .string(text))))
    default: Output.line(text)
    }
  }
}

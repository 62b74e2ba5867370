import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// Implements `kvctl user`.
enum UserCommands {
  static let noun = CLICommand("user", summary: "Manage users and their rules", .verbs(verbs))

  private static let verbs = [
    CLICommand("user list", help: "Lists users with their rules and tokens.", .remote(list)),
    CLICommand(
      "user set USER [RULE...]",
      help: """
        Creates a user, or replaces its rules and keeps its tokens. Asks before it
        discards a rule. Quote each RULE as one argument, such as 'write orders/':

          read [PREFIX]    read and watch keys; all keys if PREFIX is omitted
          write [PREFIX]   read and modify keys
          lock [PREFIX]    acquire locks
          monitor          view status, sessions, leases, and locks
          backup           create backups, which reveal all data; includes monitor
          machine          use an embedding application's state machine
          admin            full access
          inherit USER     inherit another user's permissions
          limit KIND N     limit sessions, leases, locks, or replies (per cluster),
                           watches (per node), or requests or bytes (per node per
                           second)
        """,
      options: [.yes],
      .remote(set)
    ),
    CLICommand(
      "user grant USER RULE...",
      help: "Adds rules to a user. A limit replaces any other of the same kind.",
      .remote(grant)
    ),
    CLICommand(
      "user revoke USER RULE...",
      help: "Removes rules from a user. Exits with 3 if it doesn't have one of them.",
      .remote(revoke)
    ),
    CLICommand(
      "user remove USER",
      help: "Deletes a user with its rules and tokens.",
      options: [.yes],
      .remote(remove)
    ),
    CLICommand(
      "user password USER",
      help: "Sets a password for etcd and Redis clients, from standard input.",
      .remote(setPassword)
    ),
    CLICommand(
      "user check USER RULE",
      help: "Tests whether a user has a permission. Exits with 4 if not.",
      .remote(check)
    ),
  ]

  /// Calls `body` with each user, and returns whether access control is enabled.
  @discardableResult
  static func forEachUser(in target: Target, _ body: (UserInfo) -> Void) async throws -> Bool {
    try await target.run { cluster in
      var cursor: [UInt8] = []
      while case .users(let isEnabled, let users) = try await cluster.inspect(
        .users(after: cursor, limit: 100)
      ) {
        users.forEach(body)
        guard let last = users.last else { return isEnabled }
        cursor = last.name
      }
      throw RoostError(.incompatible, "unexpected response to access control query")
    }
  }

  private static func find(_ name: [UInt8], in target: Target) async throws -> UserInfo? {
    var user: UserInfo?
    try await forEachUser(in: target) { if $0.name == name { user = $0 } }
    return user
  }

  /// Returns the user that the next argument names.
  static func nextUser(_ arguments: inout Arguments, _ target: Target) async throws -> UserInfo {
    let name = try arguments.nextBytes("USER")
    guard let user = try await find(name, in: target) else {
      throw Diagnostic.notFound(
        "user not found: \(Escaping.field(name))",
        hint: target.hint("user list")
      )
    }
    return user
  }

  private static func list(_: inout Arguments, _ target: Target) async throws -> Report {
    var rows = Rows("users", ["USER", "RULES", "TOKENS"])
    let isEnabled = try await forEachUser(in: target) { user in
      let rules = user.rules.map { "\($0)" }
      let tokens = user.tokens.map { token in
        Escaping.field(token.label)
          + (token.lifetime.map { " (\(HumanFormat.time($0)) left)" } ?? "")
      }
      rows.add(
        [.bytes(user.name)] + [rules, tokens].map { .text($0.joined(separator: ", ")) },
        .members(
          ("user", JSON(bytes: user.name)),
          ("rules", .strings(rules)),
          ("tokens", .array(user.tokens.map { $0.json() }))
        )
      )
    }
    rows.members = [.init("authEnabled", .bool(isEnabled))]
    var report = Report(rows)
    if !isEnabled, Output.format == .table {
      report.notes = [AuthCommands.disabledText]
      report.hint = target.hint("auth enable")
    }
    return report
  }

  // MARK: Rules

  private static func parseRules(_ arguments: inout Arguments) throws -> [UserRule] {
    var rules: [UserRule] = []
    while arguments.hasPositional {
      let text = try arguments.next("RULE")
      guard let rule = UserRule(text) else {
        let message = "invalid rule '\(text)' (example: 'write orders/')"
        throw UsageError(message, hint: "kvctl help user set")
      }
      if !rules.contains(rule) { rules.append(rule) }
    }
    guard rules.count <= CommandLimits.maxRulesPerUser else {
      throw UsageError("too many rules: \(rules.count) (limit: \(CommandLimits.maxRulesPerUser))")
    }
    return rules
  }

  /// Parses rules that are being granted, in which a wildcard would match only a literal `*`.
  private static func parseNewRules(_ arguments: inout Arguments) throws -> [UserRule] {
    let rules = try parseRules(&arguments)
    guard let text = rules.map(\.description).first(where: { $0.hasSuffix("*") }) else {
      return rules
    }
    var fix = text
    while fix.last == "*" || fix.last == " " { fix.removeLast() }
    throw UsageError(
      "invalid rule '\(text)': rules match prefixes, without wildcards; use '\(fix)'"
    )
  }

  private static func quoted(_ rules: [UserRule]) -> String {
    rules.isEmpty ? "no rules" : HumanFormat.list(rules.map { "'\($0)'" })
  }

  private static func set(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    let name = try arguments.nextBytes("USER")
    let rules = try parseNewRules(&arguments)
    let discarded = try await find(name, in: target)?.rules.filter { !rules.contains($0) } ?? []
    if !discarded.isEmpty {
      try arguments.confirm(
        """
        Take \(quoted(discarded)) away from user \(Escaping.field(name))? To only add rules, use \
        'kvctl user grant'.
        """
      )
    }
    _ = try await target.run { try await $0.applyUserChange(.set(name, rules)) }
    return Report(
      .members(("user", JSON(bytes: name)), ("rules", .strings(rules.map(\.description)))),
      "User \(Escaping.field(name)) has \(quoted(rules))."
    )
  }

  private static func grant(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    let user = try await nextUser(&arguments, target)
    let rules = try parseNewRules(&arguments)
    let change = UserChange.changeRules(user: user.name, adding: rules, removing: [])
    _ = try await target.run { try await $0.applyUserChange(change) }
    return Report(
      .members(("user", JSON(bytes: user.name)), ("granted", .strings(rules.map(\.description)))),
      "Granted \(quoted(rules)) to user \(Escaping.field(user.name))."
    )
  }

  private static func revoke(_ arguments: inout Arguments, _ target: Target) async throws -> Report
  {
    let user = try await nextUser(&arguments, target)
    let rules = try parseRules(&arguments)
    if let missing = rules.first(where: { !user.rules.contains($0) }) {
      throw Diagnostic.notFound(
        "user \(Escaping.field(user.name)) has no rule '\(missing)'; it has \(quoted(user.rules))"
      )
    }
    let change = UserChange.changeRules(user: user.name, adding: [], removing: rules)
    _ = try await target.run { try await $0.applyUserChange(change) }
    return Report(
      .members(("user", JSON(bytes: user.name)), ("revoked", .strings(rules.map(\.description)))),
      "Revoked \(quoted(rules)) from user \(Escaping.field(user.name))."
    )
  }

  private static func check(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    let name = try arguments.nextBytes("USER")
    let rule = try parseRules(&arguments)[0]
    let reply = try await target.run { try await $0.inspect(.permission(name, rule)) }
    guard case .permission(let permission) = reply else {
      throw RoostError(.incompatible, "unexpected response to access control query")
    }
    let owner = permission.map { $0.owner == name ? "" : ", via \(Escaping.field($0.owner))" }
    var report = Report(
      .members(
        ("allowed", .bool(permission != nil)),
        ("rule", permission.map { .string("\($0.rule)") }),
        ("user", permission.map { JSON(bytes: $0.owner) })
      ),
      permission.map { "yes: \($0.rule)\(owner ?? "")" } ?? "no"
    )
    if permission == nil { report.exitCode = ExitCode.checkFailed }
    return report
  }

  // MARK: Accounts

  private static func remove(_ arguments: inout Arguments, _ target: Target) async throws -> Report
  {
    let user = try await nextUser(&arguments, target)
    let name = Escaping.field(user.name)
    let tokens = HumanFormat.count(UInt64(user.tokens.count), "token")
    try arguments.confirm(
      "Delete user \(name) and its \(tokens) in \(target.displayName)? Its clients lose access."
    )
    _ = try await target.run { try await $0.applyUserChange(.remove(user.name)) }
    return Report(.members(("user", JSON(bytes: user.name))), "Removed user \(name).")
  }

  private static func setPassword(
    _ arguments: inout Arguments,
    _ target: Target
  ) async throws -> Report {
    let name = try arguments.nextBytes("USER")
    let salt = PasswordSalt(
      (0..<PasswordSalt.byteCount).map { _ in UInt8(truncatingIfNeeded: SystemRandom.next()) }
    )
    let change = salt.change(settingPassword: try readPassword(), of: name)
    _ = try await target.run { try await $0.applyUserChange(change) }
    let text = "Set the password of user \(Escaping.field(name))."
    return Report(.members(("user", JSON(bytes: name))), text)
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
}

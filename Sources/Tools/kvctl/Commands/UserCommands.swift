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
      var (last, areChecked): ([UInt8], Bool) = ([], false)
      while case .users(let checked, let users) = try await cluster.inspect(
        .users(after: last, limit: 100)
      ) {
        areChecked = checked
        for user in users { rows.add(row(user), user.json) }
        guard let next = users.last?.name else { break }
        last = next
      }
      rows.finish("users", [JSON.Member("rightsAreChecked", .flag(areChecked))])
      if !areChecked, target.format == .table {
        Diagnostic.note("Rights are not checked: everybody may do everything.")
        Diagnostic.hint(target.hint("auth on"))
      }
      return ExitCode.success
    }
  }

  private static func row(_ user: UserInfo) -> [Field] {
    let rules = user.rules.map { "\($0)" }.joined(separator: ", ")
    let tokens = user.tokens.map { token in
      let label = String(decoding: token.label, as: UTF8.self)
      let left = Duration.milliseconds(Int64(clamping: token.remaining)).displayText
      return token.remaining == .max ? label : "\(label) (\(left) left)"
    }
    return [.bytes(user.name), .text(rules), .text(tokens.joined(separator: ", "))]
  }
}

extension UserInfo {
  fileprivate var json: JSON {
    .members(
      ("name", JSON(bytes: name)),
      ("rules", .list(rules.map { .text("\($0)") })),
      (
        "tokens",
        .list(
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
  static let command = CLICommand(
    name: "user",
    summary: "Manage a user's permissions and tokens",
    words: [.one(["set", "remove", "token", "revoke", "check"]), .other],
    help: """
      usage: kvctl user set NAME [RULE...]     Set a user's rules, keeping its tokens
             kvctl user remove NAME            Delete a user and its tokens
             kvctl user token NAME [OPTIONS]   Create a token and print it once
             kvctl user revoke NAME LABEL      Revoke a token
             kvctl user check NAME RULE        Test a rule; exit with 4 if denied

      Quote each RULE as one argument, such as 'write orders/':

        read [PREFIX]    read and watch keys; all keys if PREFIX is omitted
        write [PREFIX]   read and modify keys
        lock [PREFIX]    acquire locks
        look             view status, sessions, leases, and locks
        admin            full access
        like USER        inherit another user's permissions
        limit KIND N     limit sessions (per cluster), watches (per node), or
                         requests or bytes (per node per second)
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
    let life = try arguments.time(of: "expires")
    let action = try arguments.next("set, remove, token, revoke or check")
    guard ["set", "remove", "token", "revoke", "check"].contains(action) else {
      let hint = action == "list" ? "kvctl users" : "kvctl help user"
      throw UsageError("there is no kvctl user \(action)", hint: hint)
    }
    let name = Array(try arguments.next("NAME").utf8)
    switch action {
    case "token":
      try arguments.finish()
      let ttl = life.map { UInt64($0.milliseconds) } ?? 0
      return await addToken(to: name, label, ttl, target)
    case "check":
      let rule = try rule(arguments.next("RULE"))
      try arguments.finish()
      return await check(rule, of: name, target)
    case "set":
      var rules: [UserRule] = []
      while arguments.hasWord { rules.append(try rule(arguments.next("RULE"))) }
      guard rules.count <= CommandLimits.maxRulesPerUser else {
        throw UsageError("a user has at most \(CommandLimits.maxRulesPerUser) rules")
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

  private static func rule(_ text: String) throws(UsageError) -> UserRule {
    guard let rule = UserRule(text) else {
      throw UsageError("'\(text)' is no rule, such as 'write orders/'", hint: "kvctl help user")
    }
    return rule
  }

  private static func change(_ change: UserChange, _ target: Target) async -> Int32 {
    await target.run { (cluster) async throws in
      _ = try await cluster.change(change)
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
      _ = try await cluster.change(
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
      guard case .permission(let right) = try await cluster.inspect(.permission(name, rule)) else {
        throw ClientError(.incompatible, "the answer is not understood")
      }
      switch target.format {
      case .json, .jsonl:
        Output.line(
          JSON.members(
            ("allowed", .flag(right != nil)),
            ("rule", right.map { .text("\($0.rule)") }),
            ("user", right.map { JSON(bytes: $0.owner) })
          )
        )
      default:
        let owner = right.map { $0.owner == name ? "" : ", of \(Escaping.field($0.owner))" } ?? ""
        Output.line(right.map { "yes: \($0.rule)\(owner)" } ?? "no")
      }
      return right == nil ? ExitCode.no : ExitCode.success
    }
  }
}

/// 256 random bits that make a connection a user's.
///
/// The cluster gets their hash alone.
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
      Output.line(JSON.members(("label", .text(label)), ("token", .text(text))))
    default: Output.line(text)
    }
  }
}

/// Implements `kvctl auth`.
enum AuthCommand {
  static let command = CLICommand(
    name: "auth",
    summary: "Enable or disable access control",
    words: [.one(["on", "off", "status"])],
    help: """
      usage: kvctl auth status   Show the current setting and user
             kvctl auth on       Enable access control
             kvctl auth off      Disable access control

      If you aren't an admin yet, 'on' creates the user admin and prints its token
      once. For a saved cluster, kvctl stores the token in tokens/NAME next to the
      cluster list. Otherwise, save it to a file for --token-file or ROOST_TOKEN_FILE.

      If you lose all tokens, use the admin socket in a node's data directory:

        kvctl --endpoints unix:DIRECTORY/admin.socket auth on
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let action = try arguments.next("on, off or status")
    try arguments.finish()
    guard ["on", "off", "status"].contains(action) else {
      throw UsageError("auth knows on, off and status, not '\(action)'", hint: "kvctl help auth")
    }
    if action == "status" { return await printStatus(target) }
    let token = NewToken()
    return await target.run { (cluster) async throws in
      let change = UserChange.setAuthEnabled(action == "on", first: token.credential)
      guard case .users(_, let admins) = try await cluster.change(change), let admin = admins.first
      else { return ExitCode.success }
      let label = String(decoding: admin.tokens.last?.label ?? [], as: UTF8.self)
      token.printToken(label, target.format)
      do {
        guard let path = try target.saveToken(token.text) else { return ExitCode.success }
        Diagnostic.note("You are admin now: kvctl finds the token in \(path).")
      } catch {
        Diagnostic.note("The token is kept nowhere (\(error)): put it into a file of your own.")
      }
      return ExitCode.success
    }
  }

  private static func printStatus(_ target: Target) async -> Int32 {
    await target.run { (cluster) async throws in
      guard case .users(let areChecked, let users) = try await cluster.inspect(.me) else {
        throw ClientError(.incompatible, "the answer is not understood")
      }
      let user = users.first
      guard target.format != .json, target.format != .jsonl else {
        Output.line(
          JSON.members(
            ("rightsAreChecked", .flag(areChecked)),
            ("user", user.map { JSON(bytes: $0.name) })
          )
        )
        return ExitCode.success
      }
      let checks =
        areChecked ? "Rights are checked." : "Rights are not checked: everybody may do everything."
      let name = user.map { Escaping.field($0.name) }
      Output.line(checks + (name.map { " You are \($0)." } ?? " You are no user."))
      return ExitCode.success
    }
  }
}

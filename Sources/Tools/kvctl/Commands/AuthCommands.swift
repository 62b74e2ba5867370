import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
import RoostWire

/// Implements `kvctl auth`.
enum AuthCommands {
  static let noun = CLICommand(
    "auth",
    summary: "Enable or disable access control",
    .verbs([
      CLICommand(
        "auth status",
        help: "Shows whether access control is enabled, and your user.",
        .remote(status)
      ),
      CLICommand(
        "auth enable",
        help: """
          Enables access control. If you aren't an admin yet, creates the user admin,
          prints its token once, and stores the token where your next command will find
          it: in the file named by --token-file or ROOST_TOKEN_FILE if that file doesn't
          exist yet, or with the saved cluster. If you would be locked out, it changes
          nothing and exits with 4.

          If you lose all tokens, use the admin socket in a node's data directory:

            kvctl --endpoints unix:DIRECTORY/admin.socket auth enable
          """,
        options: [Option("print-token", help: "Only print the token; you must store it")],
        .remote(enable)
      ),
      CLICommand(
        "auth disable",
        help: "Disables access control, but keeps the users and their tokens.",
        options: [.yes],
        .remote(disable)
      ),
    ])
  )

  private static let enabledText = "Access control is enabled."
  static let disabledText = "Access control is disabled."

  private static func disable(_ arguments: inout Arguments, _ target: Target) async throws -> Report
  {
    try arguments.confirm("Give every client that can reach \(target.displayName) full access?")
    let change = UserChange.setAuthEnabled(false, initialAdmin: NewToken().credential)
    _ = try await target.run { try await $0.applyUserChange(change) }
    return Report(.members(("authEnabled", .bool(false))), disabledText)
  }

  // MARK: Enabling

  private static func enable(
    _ arguments: inout Arguments,
    _ original: Target
  ) async throws -> Report {
    let printsOnly = arguments.flag("print-token")
    let destination = printsOnly ? nil : tokenDestination(original)
    let target = original.with { configuration in
      if configuration.tokenFile == destination, !WholeFile.exists(destination ?? "") {
        configuration.tokenFile = nil
      }
    }
    return try await target.run { cluster in
      let (isEnabled, user) = try await currentUser(of: cluster)
      var isAdmin = false
      if let user,
        case .permission(.some) = try await cluster.inspect(.permission(user.name, .admin))
      {
        isAdmin = true
      }
      if !isEnabled, !isAdmin, !usesAdminSocket(target) {
        try await requireAccess(to: target, keepsToken: printsOnly || destination != nil)
      }
      if printsOnly, !isAdmin, !isEnabled || usesAdminSocket(target) {
        return try await printTokenAndSubmit(to: cluster, target)
      }
      return try await submit(to: cluster, savingTokenTo: isAdmin ? nil : destination, target)
    }
  }

  /// Returns the file from which the next command will read its token, if that may be written.
  private static func tokenDestination(_ target: Target) -> String? {
    var saved: String?
    if let name = target.name, let directory = ClusterList.tokenDirectory,
      (try? ClusterList.read())?[name]?.sharesIdentity(with: target.configuration.tls) == true
    {
      saved = "\(directory)/\(name)"
    }
    guard let file = target.configuration.tokenFile, file != saved else { return saved }
    return WholeFile.exists(file) ? nil : file
  }

  private static func usesAdminSocket(_ target: Target) -> Bool {
    target.configuration.endpoints.allSatisfy {
      $0.hasPrefix("unix:") && $0.hasSuffix("admin.socket")
    }
  }

  /// Throws if the caller couldn't act as the new admin.
  private static func requireAccess(to target: Target, keepsToken: Bool) async throws {
    func lockout(_ reason: String, _ advice: [String] = [], hint: String? = nil) -> Diagnostic {
      Diagnostic(
        "enabling auth would lock you out, because \(reason)",
        ExitCode.checkFailed,
        details: advice + ["nothing was changed"],
        hint: hint
      )
    }
    let configuration = target.configuration
    guard try await canSendToken(configuration) else {
      let advice = [
        "Tokens require TLS, a Unix socket, or loopback.",
        "Enable TLS first. 'kvctl setup' generates the certificates.",
      ]
      throw lockout("this connection can't carry a token", advice)
    }
    if keepsToken { return }
    let hint = target.hint("auth enable --token-file admin.token")
    // A token takes precedence over the client certificate.
    if let file = configuration.tokenFile {
      throw lockout("\(file) exists and isn't an admin's token", hint: hint)
    }
    let certificate = try configuration.tls?.certificates().clientContext.localCertificate
    guard certificate?.commonName != "admin" else { return }
    let advice = "Save the cluster with 'kvctl cluster add', or name a new file for the token."
    throw lockout("there is nowhere to store the admin token", [advice], hint: hint)
  }

  /// Returns whether the cluster accepts a token on this connection.
  ///
  /// Only a trial with a throwaway token can tell. For example, a loopback port that is forwarded
  /// into a container looks local to the client but remote to the node.
  private static func canSendToken(_ original: ClientConfiguration) async throws -> Bool {
    guard original.tls == nil, !original.endpoints.allSatisfy({ $0.hasPrefix("unix:") }) else {
      return true
    }
    let directory = Process.environment("TMPDIR") ?? "/tmp"
    let file = "\(directory)/roost-\(String(hexadecimal: SystemRandom.next()))"
    try WholeFile.write(Array(NewToken().text.utf8), to: file)
    defer { WholeFile.remove(file) }
    var configuration = original
    configuration.tokenFile = file
    configuration.failsFast = true
    do {
      _ = try await currentUser(of: ClusterClient(configuration))
      return true
    } catch let error as RoostError
      where error.code == .permissionDenied
      || error.endpoints.contains(where: { $0.failure == TokenFile.plaintextRefusal })
    {
      return false
    }
  }

  /// Prints a new admin token, and enables auth only if that succeeded.
  private static func printTokenAndSubmit(
    to cluster: ClusterClient,
    _ target: Target
  ) async throws -> Report {
    let token = NewToken()
    let json = JSON.members(("token", .string(token.text)))
    do throws(SystemError) {
      // `Output` would treat a closed pipe as success.
      try Process.write((Output.format.isJSON ? json.encoded() : Array(token.text.utf8)) + [10])
    } catch {
      throw Diagnostic(
        "cannot print the admin token: \(error.reason)",
        details: ["nothing was changed"]
      )
    }
    do {
      _ = try await cluster.applyUserChange(.setAuthEnabled(true, initialAdmin: token.credential))
    } catch let error as RoostError {
      var diagnostic = target.diagnostic(for: error)
      diagnostic.details.append(
        error.mayHaveHappened
          ? "Keep the printed token, because auth may have been enabled."
          : "The printed token is not valid."
      )
      throw diagnostic
    }
    var report = Report()
    report.notes = [enabledText]
    return report
  }

  /// Enables auth, then prints and saves the token if the cluster created one.
  ///
  /// The token is first written next to `path`. That proves that it can be saved, and preserves it
  /// if the reply is lost.
  private static func submit(
    to cluster: ClusterClient,
    savingTokenTo path: String?,
    _ target: Target
  ) async throws -> Report {
    let token = NewToken()
    let contents = Array("\(token.text)\n".utf8)
    var suffix = ".new"
    if let path {
      // An earlier attempt may have left the only copy of a valid token.
      while WholeFile.exists(path + suffix) { suffix += ".new" }
      try WholeFile.makeDirectory(Directory.split(path).directory)
      try WholeFile.write(contents, to: path + suffix)
    }
    let reply: Inspection?
    do {
      reply = try await cluster.applyUserChange(
        .setAuthEnabled(true, initialAdmin: token.credential)
      )
    } catch let error as RoostError {
      var diagnostic = target.diagnostic(for: error)
      if error.mayHaveHappened {
        let location = path.map { "in \($0)\(suffix)" } ?? token.text
        diagnostic.details.append("If auth was enabled, the admin token is \(location)")
      } else if let path {
        WholeFile.remove(path + suffix)
        if suffix != ".new" {
          diagnostic.details.append("An earlier attempt left its admin token in \(path).new")
        }
      }
      throw diagnostic
    }
    var report = Report(.members(("authEnabled", .bool(true))))
    report.notes = [enabledText]
    if case .users(_, let admins) = reply, let admin = admins.first {
      report = token.report(user: admin.name, label: admin.tokens.last?.label ?? [])
      report.notes = [enabledText + (path.map { " Saved the admin token to \($0)." } ?? "")]
      do { if let path { try WholeFile.write(contents, to: path) } } catch {
        throw Diagnostic("\(error)").afterChange(["The admin token is in \(path ?? "")\(suffix)"])
      }
    }
    if let path { WholeFile.remove(path + suffix) }
    return report
  }

  // MARK: Status

  private static func currentUser(
    of cluster: ClusterClient
  ) async throws -> (isAuthEnabled: Bool, user: UserInfo?) {
    guard case .users(let isAuthEnabled, let users) = try await cluster.inspect(.currentUser) else {
      throw RoostError(.incompatible, "unexpected response to access control query")
    }
    return (isAuthEnabled, users.first)
  }

  private static func status(_: inout Arguments, _ target: Target) async throws -> Report {
    let (isEnabled, user) = try await target.run { try await currentUser(of: $0) }
    let isOwner = user == nil && usesAdminSocket(target)
    let identity =
      user.map { "Authenticated as \(Escaping.field($0.name))." }
      ?? (isOwner ? "The admin socket gives you full access." : "Not authenticated.")
    return Report(
      .members(
        ("authEnabled", .bool(isEnabled)),
        ("user", user.map { JSON(bytes: $0.name) }),
        ("adminSocket", isOwner ? .bool(true) : nil)
      ),
      "\(isEnabled ? enabledText : disabledText) \(identity)"
    )
  }
}

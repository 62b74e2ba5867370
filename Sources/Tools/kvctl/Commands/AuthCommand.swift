import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
import RoostWire

/// Implements `kvctl auth`.
enum AuthCommand {
  static let command = CLICommand(
    name: "auth",
    summary: "Enable or disable access control",
    argumentKinds: [.oneOf(["on", "off", "status"])],
    help: """
      usage: kvctl auth status   Show the current setting and user
             kvctl auth on       Enable access control
             kvctl auth off      Disable access control

      If you aren't an admin yet, 'on' creates the user admin, prints its token once,
      and stores the token where your next command will find it: in the file named by
      --token-file or ROOST_TOKEN_FILE if that file doesn't exist yet, or with the
      saved cluster. If you would be locked out, it changes nothing and exits with 4.

      If you lose all tokens, use the admin socket in a node's data directory:

        kvctl --endpoints unix:DIRECTORY/admin.socket auth on
      """,
    options: [Option("print-token", help: "With 'on', only print the token; you must store it")],
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let action = try arguments.next("on, off or status")
    guard ["on", "off", "status"].contains(action) else {
      throw UsageError("unknown subcommand 'auth \(action)'", hint: "kvctl help auth")
    }
    let printsOnly = action == "on" && arguments.flag("print-token")
    try arguments.finish()
    switch action {
    case "on": return await enable(target, printsOnly: printsOnly)
    case "off":
      return await target.run { (cluster) async throws in
        let change = UserChange.setAuthEnabled(false, initialAdmin: NewToken().credential)
        _ = try await cluster.applyUserChange(change)
        return ExitCode.success
      }
    default: return await printStatus(target)
    }
  }

  // MARK: Enabling

  private static func enable(_ original: Target, printsOnly: Bool) async -> Int32 {
    let destination = printsOnly ? nil : tokenDestination(original)
    let target = original.with { configuration in
      if configuration.tokenFile == destination, !WholeFile.exists(destination ?? "") {
        configuration.tokenFile = nil
      }
    }
    return await target.run { (cluster) async throws in
      let (isEnabled, user) = try await currentUser(of: cluster)
      var isAdmin = false
      if let user,
        case .permission(.some) = try await cluster.inspect(.permission(user.name, .admin))
      {
        isAdmin = true
      }
      if !isEnabled, !isAdmin, !usesAdminSocket(target) {
        let keepsToken = printsOnly || destination != nil
        if var refusal = try await lockout(of: target, keepsToken: keepsToken) {
          refusal.details.append("nothing was changed")
          refusal.emit(asJSON: target.format.isJSON)
          return ExitCode.checkFailed
        }
      }
      if printsOnly, !isAdmin, !isEnabled || usesAdminSocket(target) {
        return try await printTokenAndSubmit(to: cluster, target.format)
      }
      try await submit(to: cluster, savingTokenTo: isAdmin ? nil : destination, target.format)
      return ExitCode.success
    }
  }

  /// Returns the file from which the next command will read its token, if that may be written.
  private static func tokenDestination(_ target: Target) -> String? {
    var saved: String?
    if let name = target.name, let directory = ClusterList.tokenDirectory {
      // The saved token isn't used together with another client certificate.
      let certificate = target.configuration.tls?.certificate
      if certificate == nil || certificate == (try? ClusterList.read())?[name]?.tls?.certificate {
        saved = "\(directory)/\(name)"
      }
    }
    guard let file = target.configuration.tokenFile, file != saved else { return saved }
    return WholeFile.exists(file) ? nil : file
  }

  private static func usesAdminSocket(_ target: Target) -> Bool {
    target.configuration.endpoints.allSatisfy {
      $0.hasPrefix("unix:") && $0.hasSuffix("admin.socket")
    }
  }

  /// Returns the reason that the caller couldn't act as the new admin, or `nil` if it could.
  private static func lockout(of target: Target, keepsToken: Bool) async throws -> Diagnostic? {
    let configuration = target.configuration
    if let reason = try await tokenRejection(configuration) {
      return Diagnostic(
        "enabling auth would lock you out, because this connection can't carry a token",
        details: [reason, "Enable TLS first. 'kvctl setup' generates the certificates."]
      )
    }
    if keepsToken { return nil }
    // A token takes precedence over the client certificate.
    if let file = configuration.tokenFile {
      return Diagnostic(
        "enabling auth would lock you out, because \(file) exists and isn't an admin's token",
        hint: target.hint("auth on --token-file admin.token")
      )
    }
    let certificate = try configuration.tls?.certificates().clientContext.localCertificate
    guard certificate?.commonName != "admin" else { return nil }
    return Diagnostic(
      "enabling auth would lock you out, because there is nowhere to store the admin token",
      details: ["Save the cluster with 'kvctl cluster add', or name a new file for the token."],
      hint: target.hint("auth on --token-file admin.token")
    )
  }

  /// Returns the reason that a token can't be sent to the cluster, or `nil` if it can.
  ///
  /// Only a trial with a throwaway token can tell. For example, a loopback port that is forwarded
  /// into a container looks local to the client but remote to the node.
  private static func tokenRejection(_ original: ClientConfiguration) async throws -> String? {
    guard original.tls == nil, !original.endpoints.allSatisfy({ $0.hasPrefix("unix:") }) else {
      return nil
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
      return nil
    } catch let error as RoostError
      where error.code == .permissionDenied
      || error.endpoints.contains(where: { $0.failure == TokenFile.plaintextRefusal })
    {
      return "Tokens require TLS, a Unix socket, or loopback."
    }
  }

  /// Prints a new admin token, and enables auth only if that succeeded.
  private static func printTokenAndSubmit(
    to cluster: ClusterClient,
    _ format: Format
  ) async throws -> Int32 {
    let token = NewToken()
    let line =
      format.isJSON
      ? JSON.members(("token", .string(token.text))).encoded() : Array(token.text.utf8)
    do throws(SystemError) {
      // `Output` would treat a closed pipe as success.
      try Process.write(line + [UInt8(ascii: "\n")])
    } catch {
      Diagnostic("cannot print the admin token: \(error.reason)", details: ["nothing was changed"])
        .emit(asJSON: format.isJSON)
      return ExitCode.failed
    }
    do {
      _ = try await cluster.applyUserChange(.setAuthEnabled(true, initialAdmin: token.credential))
    } catch let error as RoostError {
      Diagnostic.note(
        error.mayHaveHappened
          ? "Keep the printed token, because auth may have been enabled."
          : "The printed token is not valid."
      )
      throw error
    }
    return ExitCode.success
  }

  /// Enables auth, then prints and saves the token if the cluster created one.
  ///
  /// The token is first written next to `path`. That proves that it can be saved, and preserves it
  /// if the reply is lost.
  private static func submit(
    to cluster: ClusterClient,
    savingTokenTo path: String?,
    _ format: Format
  ) async throws {
    let token = NewToken()
    let contents = Array("\(token.text)\n".utf8)
    if let path {
      try WholeFile.makeDirectory(Directory.split(path).directory)
      try WholeFile.write(contents, to: path + ".new")
    }
    let reply: Inspection?
    do {
      reply = try await cluster.applyUserChange(
        .setAuthEnabled(true, initialAdmin: token.credential)
      )
    } catch let error as RoostError {
      if error.mayHaveHappened {
        let location = path.map { "in \($0).new" } ?? token.text
        Diagnostic.note("If auth was enabled, the admin token is \(location)")
      } else if let path {
        WholeFile.remove(path + ".new")
      }
      throw error
    }
    if case .users(_, let admins) = reply, let admin = admins.first {
      if let path {
        try WholeFile.write(contents, to: path)
        Diagnostic.note("Saved the admin token to \(path).")
      }
      token.printToken(String(decoding: admin.tokens.last?.label ?? [], as: UTF8.self), format)
    }
    if let path { WholeFile.remove(path + ".new") }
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

  private static func printStatus(_ target: Target) async -> Int32 {
    await target.run { (cluster) async throws in
      let (isAuthEnabled, user) = try await currentUser(of: cluster)
      guard !target.format.isJSON else {
        Output.line(
          JSON.members(
            ("rightsAreChecked", .bool(isAuthEnabled)),
            ("user", user.map { JSON(bytes: $0.name) })
          )
        )
        return ExitCode.success
      }
      let summary = isAuthEnabled ? "Access control is enabled." : "Access control is disabled."
      let name = user.map { Escaping.field($0.name) }
      Output.line(summary + (name.map { " Authenticated as \($0)." } ?? " Not authenticated."))
      return ExitCode.success
    }
  }
}

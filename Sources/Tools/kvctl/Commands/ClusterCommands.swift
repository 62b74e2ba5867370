import RoostCLI
import RoostBase
import RoostClient
import RoostReports

/// Implements `kvctl cluster`, which edits the saved clusters but never the clusters themselves.
enum ClusterCommands {
  static let noun = CLICommand(
    "cluster",
    summary: "List, select, add, or remove saved clusters",
    .verbs([
      CLICommand(
        "cluster list",
        help: """
          Lists the clusters saved by 'kvctl cluster add' or './cluster.sh start', with
          their health. Commands use the current cluster unless overridden by -c or
          --endpoints, or else by ROOST_CLUSTER or ROOST_ENDPOINTS.
          """,
        .local(list)
      ),
      CLICommand("cluster use CLUSTER", help: "Sets the current cluster.", .local(use)),
      CLICommand(
        "cluster add NAME ADDRESSES",
        help: """
          Saves or updates a cluster's comma-separated addresses, the paths of any TLS
          files, and a copy of the token in --token-file. It keeps any of these that you
          omit. A token takes precedence over a client certificate.
          """,
        options: Target.tlsOptions + [Target.tokenOption],
        .local(add)
      ),
      CLICommand(
        "cluster remove CLUSTER",
        help: """
          Forgets a saved cluster, without changing the cluster itself. If it has a saved
          token, asks for confirmation and deletes that too.
          """,
        options: [.yes],
        .local(remove)
      ),
    ])
  )

  private static func list(_: inout Arguments) async throws -> Report {
    let list = try ClusterList.read()
    let states = await withTaskGroup(of: (Int, String).self) { group in
      for (index, item) in list.items.enumerated() {
        group.addTask { (index, await Self.state(of: item)) }
      }
      var states = [String](repeating: "", count: list.items.count)
      for await (index, state) in group { states[index] = state }
      return states
    }
    var rows = Rows("clusters", ["NAME", "ADDRESS", "STATE"])
    for (item, state) in zip(list.items, states) {
      rows.add(
        [.text(item.name), .text(item.endpoints.first ?? ""), .text(state)],
        .members(
          ("name", .string(item.name)),
          ("current", .bool(item.isCurrent)),
          ("endpoints", .strings(item.endpoints)),
          ("summary", .string(state))
        )
      )
    }
    var report = Report(rows, ifEmpty: "no saved clusters")
    if list.items.isEmpty {
      report.hint = "kvctl cluster add NAME ADDRESS,ADDRESS"
    } else {
      report.lines = [
        list.current.map { "Current cluster: \($0.name)" } ?? "No cluster selected.", "",
      ]
    }
    return report
  }

  private static func state(of item: ClusterList.Item) async -> String {
    var configuration = ClientConfiguration(endpoints: item.endpoints)
    configuration.tls = item.tls
    configuration.tokenFile = ClusterList.tokenFile(of: item.name)
    configuration.sessionLifetime = nil
    configuration.failsFast = true
    let cluster: ClusterClient
    do {
      cluster = try ClusterClient(configuration)
    } catch {
      return "\(error)"
    }
    await Target.resolveAny(of: configuration.endpoints)
    let response = await cluster.status()
    await cluster.close()
    if let status = response.status { return Diagnosis(status).summary }
    let isDenied = RoostError.unreachable(response.failures).code == .permissionDenied
    return isDenied ? "Permission denied." : "Unreachable."
  }

  private static func add(_ arguments: inout Arguments) async throws -> Report {
    var list = try ClusterList.read()
    let name = try arguments.next("NAME")
    let endpoints = EndpointList(try arguments.next("ADDRESSES"))
    let options = try CredentialFiles.options(&arguments)
    let tls = try options.completed(from: list[name]).tls()
    guard !endpoints.addresses.isEmpty, ClusterList.isValidName(name) else {
      throw UsageError(
        "cannot add '\(name)': expected an address and a valid file name without spaces or *"
      )
    }
    try endpoints.validate(usesTLS: tls != nil)
    if let file = options.token {
      try ClusterList.saveToken(from: file, for: name)
    }
    try list.add(name, endpoints.addresses, tls)
    var report = Report(.members(("name", .string(name))), "Saved cluster \(name).")
    if tls?.certificate != nil, let file = ClusterList.tokenFile(of: name) {
      report.warnings = [
        "the saved token overrides the client certificate until you delete \(file)"
      ]
    }
    return report
  }

  private static func use(_ arguments: inout Arguments) async throws -> Report {
    var (list, name) = try find(&arguments)
    try list.select(name)
    var report = Report(.members(("name", .string(name))), "The current cluster is \(name).")
    report.warnings = ClusterList.overrideWarnings
    return report
  }

  private static func remove(_ arguments: inout Arguments) async throws -> Report {
    var (list, name) = try find(&arguments)
    if let file = ClusterList.tokenFile(of: name) {
      // `auth enable` saves the only copy of the first admin token here.
      try arguments.confirm("Remove \(name) and delete its token, \(file)?")
    }
    try list.remove(name)
    return Report(.members(("name", .string(name))), "Removed saved cluster \(name).")
  }

  private static func find(_ arguments: inout Arguments) throws -> (ClusterList, name: String) {
    let list = try ClusterList.read()
    let name = try arguments.next("CLUSTER")
    guard list[name] != nil else { throw Diagnostic.notFound("saved cluster not found: \(name)") }
    return (list, name)
  }
}

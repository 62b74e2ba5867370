import RoostCLI
import RoostBase
import RoostClient
import RoostReports

/// Implements `kvctl clusters`.
enum ClustersCommand {
  static let command = CLICommand(
    name: "clusters",
    summary: "List saved clusters",
    help: """
      usage: kvctl clusters

      Lists the clusters saved by 'kvctl cluster add' or './cluster.sh start', with
      their health. Commands use the current cluster unless overridden by -c,
      --endpoints, KVCTL_ENDPOINTS, or KVCTL_CLUSTER, in that order.
      """,
    options: Target.formatOptions,
    usesCluster: false,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let format = try Target.format(&arguments)
    try arguments.finish()
    let list = try ClusterList.read()
    guard !list.items.isEmpty else {
      if format == .json { Output.line(JSON.members(("clusters", .array([])))) }
      Diagnostic.note("no saved clusters")
      Diagnostic.hint("kvctl cluster add NAME ADDRESS,ADDRESS")
      return ExitCode.success
    }
    let states = await withTaskGroup(of: (Int, String).self) { group in
      for (index, item) in list.items.enumerated() {
        group.addTask { (index, await Self.state(of: item)) }
      }
      var states = [String](repeating: "", count: list.items.count)
      for await (index, state) in group { states[index] = state }
      return states
    }
    if format == .table {
      Output.line(list.current.map { "Current cluster: \($0.name)\n" } ?? "No cluster selected.\n")
    }
    var rows = Rows(["NAME", "ADDRESS", "STATE"], format)
    for (item, state) in zip(list.items, states) {
      rows.add(
        [.text(item.name), .text(item.endpoints.first ?? ""), .text(state)],
        .members(
          ("name", .string(item.name)),
          ("chosen", .bool(item.isCurrent)),
          ("endpoints", .array(item.endpoints.map { .string($0) })),
          ("finding", .string(state))
        )
      )
    }
    rows.finish("clusters")
    return ExitCode.success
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
    let response = await cluster.status(within: .seconds(1))
    await cluster.close()
    if let status = response.status { return Diagnosis(status).summary }
    let isDenied = RoostError.unreachable(response.failures).code == .permissionDenied
    return isDenied ? "Permission denied." : "Unreachable."
  }
}

/// Implements `kvctl cluster`.
enum ClusterCommand {
  static let command = CLICommand(
    name: "cluster",
    summary: "Select, add, or remove a saved cluster",
    argumentKinds: [.oneOf(["use", "add", "remove"]), .cluster, .other],
    help: """
      usage: kvctl cluster use NAME
             kvctl cluster add NAME ADDRESS[,ADDRESS...] [OPTIONS]
             kvctl cluster remove NAME

      Edits your list of saved clusters without changing the clusters themselves.
      'use' sets the current cluster. 'add' also saves the paths of any TLS files, and
      a copy of the token in --token-file.
      """,
    options: Target.tlsOptions + [Target.tokenOption],
    usesCluster: false,
    run: { (arguments) async throws(UsageError) in
      var list = try ClusterList.read()
      let action = try arguments.next("use, add or remove")
      let name = try arguments.next("NAME")
      let endpoints = EndpointList(action == "add" ? try arguments.next("ADDRESS") : "")
      let tls = action == "add" ? try Target.tls(&arguments) : nil
      let tokenFile = action == "add" ? try arguments.value(of: "token-file") : nil
      try arguments.finish()
      if action == "add" {
        guard !endpoints.addresses.isEmpty, !name.contains(where: { $0.isWhitespace || $0 == "*" })
        else {
          throw UsageError(
            "cannot add '\(name)': expected an address and a name without spaces or *"
          )
        }
        try endpoints.validate(usesTLS: (tls ?? list[name]?.tls) != nil)
        if let tokenFile { try ClusterList.saveToken(from: tokenFile, for: name) }
        try list.add(name, endpoints.addresses, tls)
        return ExitCode.success
      }
      guard ["use", "remove"].contains(action) else {
        throw UsageError("unknown subcommand 'cluster \(action)'", hint: "kvctl help cluster")
      }
      guard list[name] != nil else {
        Diagnostic.note("saved cluster not found: \(name)")
        return ExitCode.notFound
      }
      if action == "use" { try list.select(name) } else { try list.remove(name) }
      return ExitCode.success
    }
  )
}

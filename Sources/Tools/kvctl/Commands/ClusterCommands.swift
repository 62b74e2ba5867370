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
      if format == .json { Output.line(JSON.members(("clusters", .list([])))) }
      Diagnostic.note("no cluster is noted yet")
      Diagnostic.hint("./cluster.sh start")
      return ExitCode.success
    }
    let states = await withTaskGroup(of: (Int, String).self) { group in
      for (place, item) in list.items.enumerated() {
        group.addTask { (place, await Self.state(of: item)) }
      }
      var states = [String](repeating: "", count: list.items.count)
      for await (place, state) in group { states[place] = state }
      return states
    }
    if format == .table {
      Output.line(list.chosen.map { "You are on \($0.name).\n" } ?? "No cluster is chosen.\n")
    }
    var rows = Rows(["NAME", "ADDRESS", "STATE"], format)
    for (item, state) in zip(list.items, states) {
      rows.add(
        [.text(item.name), .text(item.endpoints.first ?? ""), .text(state)],
        .members(
          ("name", .text(item.name)),
          ("chosen", .flag(item.isChosen)),
          ("endpoints", .list(item.endpoints.map { .text($0) })),
          ("finding", .text(state))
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
    let cluster: Cluster
    do {
      cluster = try Cluster(configuration)
    } catch {
      return "\(error)"
    }
    let status = await cluster.status(within: .seconds(1)).status
    await cluster.close()
    return status.map { ClusterVerdict($0).finding } ?? "No node answers."
  }
}

/// Implements `kvctl cluster`.
enum ClusterCommand {
  static let command = CLICommand(
    name: "cluster",
    summary: "Select, add, or remove a saved cluster",
    words: [.one(["use", "add", "remove"]), .cluster, .other],
    help: """
      usage: kvctl cluster use NAME
             kvctl cluster add NAME ADDRESS[,ADDRESS...] [OPTIONS]
             kvctl cluster remove NAME

      Edits your list of saved clusters without changing the clusters themselves.
      'use' sets the current cluster. 'add' also saves the paths of any TLS files.
      """,
    options: Target.tlsOptions,
    usesCluster: false,
    run: { (arguments) async throws(UsageError) in
      var list = try ClusterList.read()
      let action = try arguments.next("use, add or remove")
      let name = try arguments.next("NAME")
      let endpoints =
        action == "add"
        ? ClusterList.endpoints(try arguments.next("ADDRESS")) : []
      let tls = action == "add" ? try Target.tls(&arguments) : nil
      try arguments.finish()
      if action == "add" {
        guard !endpoints.isEmpty, !name.contains(where: { $0.isWhitespace || $0 == "*" }) else {
          throw UsageError("a cluster has a name without spaces, and an address")
        }
        try list.add(name, endpoints, tls)
        return ExitCode.success
      }
      guard ["use", "remove"].contains(action) else {
        throw UsageError("there is no kvctl cluster \(action)", hint: "kvctl help cluster")
      }
      guard list[name] != nil else {
        Diagnostic.note("there is no cluster \(name) in the list")
        return ExitCode.notFound
      }
      if action == "use" { try list.choose(name) } else { try list.remove(name) }
      return ExitCode.success
    }
  )
}

// The Swift applications of the incidents stage (Tests/Interop/incidents). They use only public
// API, and read the client's settings from the environment.
//
// usage: incidentapp lock|election|queue|mirror|writer NAME
//        incidentapp embedded ID CLUSTER ADDRESS TLS-DIRECTORY DATA-DIRECTORY
//        incidentapp job put|hold|register|follow NAME
//
// A number on standard input starts that many concurrent lock calls.

import RoostNode

func startNode(_ arguments: [String]) async throws -> ClusterNode {
  guard arguments.count == 5, let id = MemberID(arguments[0]), let cluster = UInt64(arguments[1])
  else { fatalError("invalid arguments: \(arguments)") }
  var configuration = NodeConfiguration(
    id: id,
    cluster: RoostClusterID(cluster),
    peers: [id: arguments[2]],
    dataDirectory: arguments[4]
  )
  configuration.listen = "0.0.0.0" + arguments[2].drop { $0 != ":" }
  configuration.tls = NodeTLS(
    certificate: arguments[3] + "/node.pem",
    key: arguments[3] + "/node.key",
    authority: arguments[3] + "/ca.pem"
  )
  configuration.timing.election = .seconds(1)
  configuration.limits.segmentBytes = 16 << 20
  configuration.limits.busyPollDuration = .zero
  configuration.log = { print("node:", $0, $1) }
  return try await ClusterNode(configuration)
}

func runJob(_ arguments: [String]) async {
  guard arguments.count == 2, let job = CommonJob(rawValue: arguments[0]) else {
    fatalError("invalid arguments: \(arguments)")
  }
  var configuration = ClientConfiguration.fromEnvironment()
  configuration.sessionLifetime = .seconds(3)
  do {
    try await ClusterClient.with(configuration) { try await job.run(on: Key(arguments[1]), $0) }
  } catch {
    print("fatal", error)
  }
}

let role = CommandLine.arguments[1]
let arguments = Array(CommandLine.arguments[2...])
if role == "job" {
  await runJob(arguments)
} else {
  var configuration = ClientConfiguration.fromEnvironment()
  configuration.hooks.event = { print("client:", $0) }
  let node = role == "embedded" ? try await startNode(arguments) : nil
  let cluster = try node?.client(configuration) ?? ClusterClient(configuration)
  let name = node == nil ? arguments[0] : role
  let application = Application(cluster: cluster, role: role, name: name)
  Task.detached {
    do { try await application.run() } catch { print("fatal", error) }
  }
  while let count = readLine().flatMap({ Int($0) }) {
    Task.detached { await application.lockConcurrently(count: count) }
  }
  withExtendedLifetime(node) {}
}

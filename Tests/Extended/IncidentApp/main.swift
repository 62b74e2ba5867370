// The Swift applications of the incidents stage (Tests/System/faults/incidents). They use only
// public API, and read the client's settings from the environment.
//
// usage: incidentapp lock|election|queue|mirror|writer NAME
//        incidentapp job put|hold|register|follow NAME
//
// A number on standard input starts that many concurrent lock calls.

import RoostRecipes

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
  let cluster = try ClusterClient(configuration)
  let application = Application(cluster: cluster, role: role, name: arguments[0])
  Task.detached {
    do { try await application.run() } catch { print("fatal", error) }
  }
  while let count = readLine().flatMap({ Int($0) }) {
    Task.detached { await application.lockConcurrently(count: count) }
  }
}

import Foundation
import RoostHTTP
import RoostNode

/// Runs a voter, the workers, and a candidate for the singleton job, until SIGTERM or a removal.
func runInstance(_ configuration: NodeConfiguration) async throws {
  var configuration = configuration
  // Serves /readyz, /metrics, and the dashboard on the node's port.
  configuration.frontends = [.http()]
  configuration.log = { log("\($0): \($1)") }
  let node = try await ClusterNode(configuration)
  var settings = ClientConfiguration()
  settings.hooks.event = { log("client: \($0)") }
  let service = OrderService(cluster: try node.client(settings))

  // Before this point, the instance has no work to finish, so SIGTERM simply ends it.
  signal(SIGTERM, SIG_IGN)
  let termination = DispatchSource.makeSignalSource(signal: SIGTERM)
  // Closing the client lets the jobs in progress finish, and then releases the locks.
  termination.setEventHandler { Task { await service.cluster.close() } }
  termination.resume()
  defer { termination.cancel() }

  // A service with a port of its own would return `node.readiness == .ready` from its health check.
  Task { for await case .readiness(let state) in node.events { log("readiness: \(state)") } }

  async let nodeExit: Void = node.run()
  do {
    try await service.run(as: "member \(configuration.id)")
  } catch let error as RoostError where error.code == .closed {
    // SIGTERM has arrived, or the node has failed or was removed.
    log("stopping: \(error)")
  }
  // A fresh snapshot makes the next start faster.
  do { try await node.saveSnapshot() } catch { log("no snapshot: \(error)") }
  await node.stop()
  try await nodeExit
}

func log(_ message: String) {
  // A log file on a full disk must not crash the service.
  try? FileHandle.standardError.write(contentsOf: Data("\(message)\n".utf8))
}

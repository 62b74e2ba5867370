// kvd: one node of a cluster as a process.
//
// Owns its command line, its log lines on standard error, its signals and its exit code. It leaves everything that a node does
// to `Node`.

import RoostCLI
import RoostNode
import RoostPlatform

Memory.retainFreedMemory()
Signals.ignoreBrokenPipes()
Process.raiseDescriptorLimit()
let commandLine = Arguments(Array(CommandLine.arguments.dropFirst()), options: ServerOptions.all)
if commandLine.has("help") || commandLine.has("version") {
  print(commandLine.has("help") ? ServerOptions.help : "kvd \(ClusterNode.version)")
  Process.exit(0)
}
// Before signals are taken over: somebody may want to end it instead of an answer.
if commandLine.has("force-new-cluster") { Process.exit(QuorumRecoveryCommand.run(commandLine)) }
do throws(SystemError) {
  try Signals.installHandlers()
} catch {
  ServerLog.write(.error, "\(error)")
  Process.exit(NodeExitCode.system)
}

var hasStarted = false
do throws(NodeError) {
  guard let configuration = try ServerArguments.parse(commandLine)
  else { Process.exit(0) }
  // A start may wait a minute for the data directory; a stop does not.
  Task {
    let signal = await Signals.nextStop()
    guard !hasStarted else { return }
    ServerLog.write(.info, "\(signal): ends before it has started")
    Process.exit(0)
  }
  let node = try await ClusterNode(configuration)
  hasStarted = true
  if configuration.tls != nil {
    Task { for await _ in Signals.hangUps() { await node.refreshCertificates() } }
  }
  ServiceManager.notify("READY=1")
  Task {
    let signal = await Signals.nextStop()
    ServerLog.write(.info, "\(signal): stops")
    ServiceManager.notify("STOPPING=1")
    await node.stop()
  }
  try await node.run()
  ServerLog.write(.info, "has stopped")
  Process.exit(0)
} catch {
  ServerLog.write(.error, "\(error)")
  Process.exit(ServerArguments.exitCode(for: error))
}

// kvd: the Roost server daemon.
//
// Owns argument parsing, logging to standard error, signal handling, and the exit code. The node
// itself is implemented in `RoostNode`.

import RoostCLI
import RoostNode
import RoostPlatform

Memory.retainFreedMemory()
StandardStreams.openIfClosed()
Signals.reportCrashes()
Signals.ignoreBrokenPipes()
Signals.ignoreFileSizeLimit()
// `systemctl reload` sends SIGHUP, which must not kill a node that is starting or has no TLS.
Signals.ignoreHangUps()
Process.raiseDescriptorLimit()
let commandLine = Arguments(Array(CommandLine.arguments.dropFirst()), options: ServerOptions.all)
if commandLine.has("help") || commandLine.has("version") {
  print(commandLine.has("help") ? ServerOptions.help : "kvd \(ClusterNode.version)")
  Process.exit(0)
}
let environment = Process.environmentVariables
if CommandLine.arguments.count == 1, !OptionSources.hasOptions(in: environment) {
  Process.printError(ServerOptions.introduction)
  Process.exit(NodeExitCode.usage)
}
let options: Arguments
do throws(NodeError) {
  options = try OptionSources.merge(commandLine, environment: environment)
  // Run this before installing signal handlers so that Ctrl-C works at the confirmation prompt.
  if options.has("force-new-cluster") { Process.exit(try QuorumRecoveryCommand.run(options)) }
} catch {
  Process.printError("error: \(error)")
  Process.exit(ServerArguments.exitCode(for: error))
}
do throws(SystemError) {
  try Signals.installHandlers()
} catch {
  ServerLog.write(.error, "\(error)", isLast: true)
  Process.exit(NodeExitCode.system)
}

var hasStarted = false
do {
  let parsed = Result { () throws(NodeError) in try ServerArguments.parse(options) }
  // Parsing selects the log format, and a misspelled variable may be the reason that it failed.
  for warning in OptionSources.warnings(about: environment) { ServerLog.write(.warning, warning) }
  guard let configuration = try parsed.get() else { Process.exit(0) }
  // Startup can wait up to a minute for the data directory lock. If a signal arrives during
  // startup, exit immediately.
  Task {
    let signal = await Signals.waitForTermination()
    guard !hasStarted else { return }
    ServerLog.write(.info, "received \(signal) during startup; exiting")
    Process.exit(0)
  }
  let node = try await ClusterNode(configuration)
  hasStarted = true
  if configuration.tls != nil {
    Task { for await _ in Signals.hangUps() { await node.refreshCertificates() } }
  }
  ServiceManager.notify("READY=1")
  Task {
    let signal = await Signals.waitForTermination()
    ServerLog.write(.info, "received \(signal); shutting down")
    ServiceManager.notify("STOPPING=1")
    await node.stop()
  }
  try await node.run()
  ServerLog.write(.info, "shutdown complete", isLast: true)
  Process.exit(0)
} catch {
  let error = error as? NodeError ?? .system("\(error)")
  ServerLog.write(.error, error.description, isLast: true)
  Process.exit(ServerArguments.exitCode(for: error))
}

// kvctl, the command-line client.
//
// This module handles argument parsing, output formatting, and exit codes, and uses `RoostClient`
// to talk to the cluster. Results go to standard output and diagnostics to standard error.

import RoostCLI
import RoostClient
import RoostPlatform

Signals.ignoreBrokenPipes()
let processArguments = Process.arguments
if processArguments.first == Watchdog.flag {
  Process.exit(Watchdog.main(Array(processArguments.dropFirst())))
}
let code = await CommandLine.run(processArguments)
SignalRelay.propagateInterrupt(exitCode: code)
Process.exit(code)

// kvctl: the cluster from a terminal.
//
// Owns the command line: what can be said, how answers are printed, and what the exit code means. Results go to standard output,
// talk to standard error. It leaves the cluster to `Client`.

import RoostCLI
import RoostClient
import RoostPlatform

Signals.ignoreBrokenPipes()
let words = Process.arguments
if words.first == LockWatchdog.word { Process.exit(LockWatchdog.run(Array(words.dropFirst()))) }
let code = await CommandLine.run(words)
Process.exit(code)

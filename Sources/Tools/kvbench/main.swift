// kvbench: what a cluster does under load, and what single parts cost without one.
//
// Owns the loads, on a cluster and on one module alone, the clock that reads what they took, and the protocols of other systems
// as far as the same load needs them. It leaves to others what the figures mean: `Docs/reference/BENCHMARKS.md`.

import RoostCLI
import RoostPlatform
import Glibc

do {
  exit(try await BenchCommand.run(Array(CommandLine.arguments.dropFirst())))
} catch let error as UsageError {
  Process.printError("kvbench: \(error.message)\nRun 'kvbench --help' for usage.")
  exit(2)
} catch {
  Process.printError("kvbench: \(error)")
  exit(1)
}

// kvbench: benchmarks for a running cluster and for the store.
//
// This target contains the workloads, timing utilities, and minimal clients for the systems that
// Roost is compared with. See `Docs/reference/BENCHMARKS.md` for results and analysis.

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

// kvsim: the command-line interface to the simulator, the model checker, and the fuzzer.
//
// Owns argument parsing, time limits, output, and the exit code: 0 for no violations, 1 for a
// violation, and 2 for a usage error. The simulation and its checkers are in `RoostSimulation`.

import RoostLibc

exit(Subcommands.run(Array(CommandLine.arguments.dropFirst())))

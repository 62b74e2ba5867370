import RoostBase
import RoostCLI
import RoostPlatform

/// Dispatches the subcommands of `kvbench`.
enum BenchCommand {
  private static let usage = """
    usage: kvbench WORKLOAD [OPTIONS]
           kvbench state [KEYS [PART ...]]
           kvbench client ENDPOINT SECONDS
           kvbench calls CALL COUNT ENDPOINT|DIRECTORY

    Workloads run against a cluster and print their results as JSON Lines:
      put             Write random keys
      apply           Write through an application state machine
      get             Read with linearizable consistency
      get-stale       Read one node's possibly stale state
      mix             Mix 90% reads with 10% writes
      lock            Acquire and release uncontended locks
      lock-contended  Contend for one lock
      watch           Deliver one writer's changes to 1,000 watchers
      lease           Grant and renew leases
      failover        Kill the leader and time the first write that succeeds
      load            Write a million keys; measure speed, memory, and restart time
      fill            Write every key once
      probe           Wait until a write succeeds

    'state' measures the store without a cluster. Its parts are get, put, lock,
    and lease. 'client' measures puts and gets through the public Swift client.
    'calls' repeats one of its calls: put, get, lock, bytes (a put and a get of
    1 MB), or apply, which embeds a node in DIRECTORY.
    """

  /// Runs a subcommand and returns its exit code.
  static func run(_ commandLine: [String]) async throws -> Int32 {
    let name = commandLine.first ?? "help"
    let remainingArguments = Array(commandLine.dropFirst())
    let workload = Workload(rawValue: name)
    let options = LoadOptions.optionTable(for: workload ?? .put)
    if name == "help" || Arguments(commandLine, options: options + [.help]).has("help") {
      print("\(usage)\n\n\(Help.section("Workload options", options: options))")
    } else if let workload {
      warnIfUnoptimized()
      return LoadCommand.run(workload, remainingArguments)
    } else if name == "member" {
      try await BenchMember.run(remainingArguments)
    } else if name == "client" {
      warnIfUnoptimized()
      try await ClientBenchmark.run(remainingArguments)
    } else if name == "calls" {
      try await ClientBenchmark.repeatCall(remainingArguments)
    } else if name == "state" {
      warnIfUnoptimized()
      try measureState(remainingArguments)
    } else {
      let names = Workload.allCases.map(\.rawValue) + ["calls", "client", "state"]
      throw UsageError("unknown command '\(name)'\(Spelling.suggestion(for: name, among: names))")
    }
    return 0
  }

  private static func warnIfUnoptimized() {
    guard Program.version.hasSuffix(Program.debugSuffix) else { return }
    Process.printError(
      "warning: this is a debug build of kvbench; './cluster.sh build kvbench' optimizes it"
    )
  }

  private static func measureState(_ commandLine: [String]) throws {
    var arguments = Arguments(commandLine, options: [])
    try arguments.validate()
    let keys =
      arguments.hasPositional
      ? Int(try arguments.nextValue("KEYS").integer(in: 1...1_000_000_000)) : 1_000_000
    Memory.retainFreedMemory()
    StateBenchmark(keys: keys, parts: arguments.takeRemaining()).run()
  }
}

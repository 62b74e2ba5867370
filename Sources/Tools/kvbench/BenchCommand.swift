import RoostCLI
import RoostPlatform

/// Dispatches the subcommands of `kvbench`.
enum BenchCommand {
  private enum Name: String, CaseIterable {
    case state, shapes, client, journal, restart, table
  }

  private static let usage = """
    usage: kvbench WORKLOAD [OPTIONS]
           kvbench COMMAND [ARGUMENTS]

    Workloads run against a cluster and print their results as JSON Lines:
      put       Write random keys
      apply     Write through an application state machine
      get       Read with linearizable consistency
      sget      Read one node's possibly stale state
      mix       Mix reads and writes
      lock      Acquire and release uncontended locks
      lockc     Contend for one lock
      watch     Deliver one writer's changes to many watchers
      lease     Grant and renew leases
      failover  Kill the leader and measure the time until a new write succeeds
      load      Write a million keys; measure throughput, memory, and restart time
      fill      Write every key once
      probe     Wait until a write succeeds
      recipes   Measure WorkQueue and MajorityLock on three local clusters, as a table

    Commands don't need a cluster:
      state [KEYS [PART ...]]          Measure the store. Parts: get, put, rights,
                                       lock, lease, watch, copy, snapshot
      shapes [COUNT]                   Measure the store's worst-case pauses
      client                           Measure the client against a mock server
      journal [DIR [BATCHxBYTES ...]]  Compare the log with raw write and fdatasync
      restart [DIR]                    Measure opening a log of a million entries
      table FILE ...                   Format workload results as a Markdown table
    """

  /// Runs a subcommand and returns its exit code.
  static func run(_ commandLine: [String]) async throws -> Int32 {
    let name = commandLine.first ?? "help"
    let remainingArguments = Array(commandLine.dropFirst())
    let verb = Verb(rawValue: name)
    let options = LoadOptions.optionTable(for: verb ?? .put)
    if name == "help" || Arguments(commandLine, options: options + [.help]).has("help") {
      print("\(usage)\n\n\(Help.section("Workload options", options: options))")
    } else if let verb {
      return LoadCommand.run(verb, remainingArguments)
    } else if name == "recipes" {
      try await RecipeBenchmark.run(remainingArguments)
    } else if name == "member" {
      try await BenchMember.run(remainingArguments)
    } else if let command = Name(rawValue: name) {
      try run(command, remainingArguments)
    } else {
      let names = Verb.allCases.map(\.rawValue) + Name.allCases.map(\.rawValue) + ["recipes"]
      throw UsageError("unknown command '\(name)'\(Spelling.suggestion(for: name, among: names))")
    }
    return 0
  }

  private static func run(_ command: Name, _ commandLine: [String]) throws {
    var arguments = Arguments(commandLine, options: [])
    try arguments.validate()
    func count(_ name: String) throws -> Int? {
      arguments.hasPositional
        ? Int(try arguments.nextValue(name).integer(in: 1...1_000_000_000)) : nil
    }
    func directory() throws -> String { arguments.hasPositional ? try arguments.next("DIR") : "." }
    switch command {
    case .state:
      Memory.retainFreedMemory()
      StateBenchmark(keys: try count("KEYS") ?? 1_000_000, parts: arguments.takeRemaining()).run()
    case .shapes:
      Memory.retainFreedMemory()
      PauseBenchmark(count: try count("COUNT") ?? 100_000).run()
    case .client: ClientBenchmark.run()
    case .journal:
      let path = try directory()
      let shapes = try arguments.takeRemaining().map { text in
        if let shape = JournalBenchmark.Shape(text) { return shape }
        throw ArgumentValue(text, for: "BATCHxBYTES").invalid(expected: "a pair such as 64x256")
      }
      try JournalBenchmark(in: path, shapes: shapes).run()
    case .restart: try RestartBenchmark(in: directory()).run()
    case .table:
      let lines = arguments.takeRemaining().flatMap { ServerMeter.lines($0) }
      print(ComparisonTable(lines: lines).markdown, terminator: "")
    }
  }
}

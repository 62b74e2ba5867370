import RoostCLI
import RoostNode

/// Merges the options of `kvd` from the command line, the environment, and the config file.
enum OptionSources {
  /// The prefix of environment variables.
  ///
  /// It isn't `ROOST_`, because Kubernetes defines variables such as `ROOST_PORT` for a Service
  /// named `roost`, and clients use others.
  static let variablePrefix = "KVD_"

  /// Groups of options in which one overrides the others from sources with lower precedence.
  private static let alternatives = [["cluster", "cluster-id"], ["bootstrap", "join"]]

  /// Returns the merged options, in decreasing precedence: command line, environment, config file.
  static func merge(
    _ commandLine: Arguments,
    environment: [String: String]
  ) throws(NodeError) -> Arguments {
    var arguments = commandLine
    let path = try OptionReader.mapUsageError { () throws(UsageError) in
      try arguments.validate(allowingRepeats: false)
      try arguments.rejectExtraArguments()
      let variables = Arguments(
        environment: environment,
        prefix: variablePrefix,
        options: ServerOptions.all.filter { $0.name != "help" && $0.name != "version" }
      )
      try variables.validate()
      arguments.addDefaults(from: variables, alternatives: alternatives)
      return try arguments.value(of: "config")
    }
    if let path {
      arguments.addDefaults(from: try OptionReader.readFile(path), alternatives: alternatives)
    }
    // A bump that is left over from a restore would let the revisions repeat.
    if arguments.has("force-new-cluster"), arguments.has("bump-revision"),
      !commandLine.has("bump-revision")
    {
      throw .usage("--force-new-cluster accepts --bump-revision only on the command line")
    }
    return arguments
  }

  /// Returns whether any variable sets an option.
  static func hasOptions(in environment: [String: String]) -> Bool {
    ServerOptions.all.contains { option in
      option.name != "version" && environment[option.variable(prefix: variablePrefix)] != nil
    }
  }

  /// Returns a warning for each variable that has the prefix but isn't an option.
  static func warnings(about environment: [String: String]) -> [String] {
    let known = ServerOptions.all.map { $0.variable(prefix: variablePrefix) }
    return environment.keys.sorted().compactMap { name in
      // Kubernetes defines KVD_PORT, KVD_SERVICE_HOST, and so on for a Service named `kvd`.
      let isServiceLink = name.split(separator: "_").contains { $0 == "PORT" || $0 == "SERVICE" }
      guard name.hasPrefix(variablePrefix), !known.contains(name), !isServiceLink else {
        return nil
      }
      return "ignoring unknown variable \(name)\(Spelling.suggestion(for: name, among: known))"
    }
  }
}

import ClusterSupport
import Foundation
import Testing

/// Runs shell commands in a test cluster's directory, with a private list of saved clusters.
struct KvctlSession {
  let servers: Servers

  func run(_ line: String, through endpoints: [String]? = nil) throws -> ShellCommand {
    try ShellCommand(
      "cd \(servers.directory) && \(line)",
      endpoints: endpoints ?? servers.endpoints,
      environment: ["ROOST_HOME": servers.directory + "/home"]
    )
  }

  /// Runs a command that must succeed.
  @discardableResult
  func require(_ line: String, through endpoints: [String]? = nil) throws -> ShellCommand {
    let result = try run(line, through: endpoints)
    try #require(result.code == 0, "\(line): \(result)")
    return result
  }

  /// Writes a file in the format of `kvctl export`.
  func write(_ entries: [(key: String, value: String)], to name: String) throws {
    try entries.map { #"{"key":"\#($0.key)","value":"\#($0.value)"}"# + "\n" }.joined()
      .write(toFile: "\(servers.directory)/\(name)", atomically: false, encoding: .utf8)
  }

  /// Saves the cluster, enables auth, and writes a new user's token to a file with the user's name.
  func enableAuth(addingUser name: String, rules: String) throws {
    try require(
      """
      kvctl cluster add test $ROOST_ENDPOINTS && kvctl auth enable &&
      kvctl user set \(name) \(rules) &&
      kvctl token create \(name) > \(name)
      """
    )
  }
}

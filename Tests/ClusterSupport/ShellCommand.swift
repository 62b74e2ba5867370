import Foundation
import TestSupport

/// The result of running a bash command with `kvctl` on the `PATH` and pointed at a cluster.
package struct ShellCommand {
  package let code: Int32
  package let output: String
  package let standardError: String

  package init(_ line: String, endpoints: [String], environment: [String: String] = [:]) throws {
    var variables = Kvctl.environment
    variables["ROOST_TLS_CA"] = nil
    variables["PATH"] = Servers.binaryDirectory + ":" + (variables["PATH"] ?? "/usr/bin:/bin")
    if !endpoints.isEmpty { variables["ROOST_ENDPOINTS"] = endpoints.joined(separator: ",") }
    let result = try TestProcess.run(
      "/bin/bash",
      ["-c", line],
      environment: variables.merging(environment) { $1 }
    )
    code = result.code
    output = result.output
    standardError = result.standardError
  }

  /// Returns the variables that keep a command's files in `directory` and fix its locale.
  package static func environment(in directory: String) -> [String: String] {
    [
      "ROOST_HOME": directory + "/home", "FOLDER": directory, "TMPDIR": directory,
      "LC_ALL": "C.UTF-8",
    ]
  }
}

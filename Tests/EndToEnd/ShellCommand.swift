import Foundation
import TestSupport

/// A line of shell, as a user would type it, with `kvctl` on the PATH and set to a cluster.
struct ShellCommand {
  let code: Int32
  let output: String
  let complaint: String

  init(_ line: String, endpoints: [String], environment: [String: String] = [:]) throws {
    var variables = ProcessInfo.processInfo.environment.filter { !$0.key.hasPrefix("KVCTL_") }
    variables["PATH"] = Servers.programs + ":" + (variables["PATH"] ?? "/usr/bin:/bin")
    if !endpoints.isEmpty { variables["KVCTL_ENDPOINTS"] = endpoints.joined(separator: ",") }
    let said = try Program.run(
      "/bin/bash",
      ["-c", line],
      environment: variables.merging(environment) { $1 }
    )
    (code, output, complaint) = (said.code, said.output, said.complaint)
  }
}

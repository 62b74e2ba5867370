import Foundation
import TestSupport

/// The result of running a bash command with `kvctl` on the `PATH` and pointed at a cluster.
struct ShellCommand {
  let code: Int32
  let output: String
  let standardError: String

  init(_ line: String, endpoints: [String], environment: [String: String] = [:]) throws {
    var variables = Kvctl.environment.filter {
      !["ROOST_ENDPOINTS", "ROOST_CLUSTER", "ROOST_TLS_"].contains(where: $0.key.hasPrefix)
    }
    variables["PATH"] = Servers.binaryDirectory + ":" + (variables["PATH"] ?? "/usr/bin:/bin")
    if !endpoints.isEmpty { variables["ROOST_ENDPOINTS"] = endpoints.joined(separator: ",") }
    let result = try TestProcess.run(
      "/bin/bash",
      ["-c", line],
      environment: variables.merging(environment) { $1 }
    )
    (code, output, standardError) = (result.code, result.output, result.standardError)
  }
}

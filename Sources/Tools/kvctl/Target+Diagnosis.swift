import RoostBase
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

extension Target {
  /// Diagnoses the cluster from the answers of all endpoints.
  ///
  /// This adds the problems that only a client can see, and adapts the suggested commands.
  func diagnose(
    _ cluster: ClusterClient,
    within timeout: Duration? = nil
  )
    async throws(RoostError) -> Diagnosis
  {
    let response = await cluster.status(within: timeout)
    guard let status = response.status else { throw .unreachable(response.failures) }
    // The default endpoints are a guess, so some of them may not exist.
    let failures = response.failures.filter { failure in
      !usesDefaultEndpoints || status.members.contains { $0.address == failure.address }
    }
    let reasons = Dictionary(failures.map { ($0.address, $0.failure ?? "no response") }) { $1 }
    var diagnosis = Diagnosis(status, failures: reasons, conflict: response.conflict)
    if response.conflict == nil {
      for problem in clientProblems(of: diagnosis) { diagnosis.add(problem) }
    }
    diagnosis.rewriteCommands { problem in
      if problem.code == .memberUnreachable, isScriptManaged, let node = problem.node {
        return scriptHint("restart \(node)")
      }
      guard let command = problem.command, command.hasPrefix("kvctl "),
        problem.code != .endpointMissing
      else { return problem.command }
      return hint(String(command.dropFirst("kvctl ".count)))
    }
    return diagnosis
  }

  /// Returns the merged status, or throws unless the endpoints belong to exactly one cluster.
  func requireStatus(of cluster: ClusterClient) async throws -> ClusterStatus {
    let response = await cluster.status()
    guard let status = response.status else { throw RoostError.unreachable(response.failures) }
    if let conflict = response.conflict {
      let code = Problem.Code.separateClusters.rawValue
      throw Diagnostic(conflict, code: code, details: ["nothing was changed"], hint: hint("doctor"))
    }
    guard status.members.isEmpty else { return status }
    throw RoostError(
      .noQuorum,
      """
      node \(status.responder) is waiting to join and doesn't know the membership; run \
      '\(hint("init"))' if the cluster is new, or select another member with --endpoints
      """
    )
  }

  private func clientProblems(of diagnosis: Diagnosis) -> [Problem] {
    var problems = diagnosis.nodes.filter { $0.fault == nil }.compactMap { node in
      node.failure.map {
        let message = "Node \(node.id) is running, but this host can't use it."
        return Problem(.endpointUnreachable, .info, message, advice: "\(node.address): \($0).")
          .with(node: node.id)
      }
    }
    let members = diagnosis.cluster.members
    let missing = members.filter { !configuration.endpoints.contains($0.address) }
    // A single endpoint is assumed to be deliberate rather than an outdated member list.
    if configuration.endpoints.count > 1, missing.count == 1, let name {
      let message = "The saved cluster is missing node \(missing[0].id) at \(missing[0].address)."
      let command = "kvctl cluster add \(name) \(members.map(\.address).joined(separator: ","))"
      problems.append(Problem(.endpointMissing, .info, message).with(command: command))
    }
    if let expiry = try? configuration.tls?.certificates().clientContext.expiresAt {
      let now = UInt64(SystemClock.wallClock().seconds)
      let name = "This client's certificate"
      if let problem = Problem.expiry(of: name, at: UInt64(max(0, expiry)), now: now) {
        problems.append(problem)
      }
    }
    return problems
  }
}

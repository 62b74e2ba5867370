import RoostCLI
import RoostNode
import RoostPlatform

/// `kvd --force-new-cluster`: makes a cluster of one out of a member that has survived, and ends.
enum QuorumRecoveryCommand {
  /// Does what the words say, and answers the exit code.
  static func run(_ arguments: Arguments) -> Int32 {
    do throws(NodeError) {
      return try recover(arguments)
    } catch {
      printMessage("error: \(error)")
      return ServerArguments.exitCode(for: error)
    }
  }

  private static func recover(_ arguments: Arguments) throws(NodeError) -> Int32 {
    let (path, cluster, isAgreed) = try ServerArguments.parseRecovery(arguments)
    if try QuorumRecovery.resume(at: path, as: cluster) {
      printMessage("The rescue that was interrupted is finished.")
      printNextSteps(path, cluster)
      return 0
    }
    let rescue = try QuorumRecovery(of: path) { printMessage("reading \($0)") }
    printFinding(rescue.finding)
    if !isAgreed, !confirm(cluster) {
      printMessage("Nothing was changed.")
      return NodeExitCode.usage
    }
    let old = try rescue.perform(as: cluster)
    printMessage(
      "Member \(rescue.finding.member) is cluster \(hex(cluster)) now. Its old files are in \(old)."
    )
    printNextSteps(path, cluster)
    return 0
  }

  private static func printFinding(_ finding: QuorumRecovery.Finding) {
    for damage in finding.damages { printMessage(damage) }
    printMessage(
      """
      Member \(finding.member) of cluster \(finding.cluster) has everything up to entry \(finding.lastEntry) of term \
      \(finding.lastTerm): \(finding.keys) keys.
      """
    )
    guard !finding.others.isEmpty else { return }
    let others = finding.others.map { "\($0)" }.joined(separator: " and ")
    let isOne = finding.others.count == 1
    printMessage(
      """
      \(isOne ? "Member \(others) is" : "Members \(others) are") given up: what only they had is lost, and they can't
      come back. If another member has survived, compare the last entries first, and
      take the highest term, then the highest number: kvctl journal check DIRECTORY
      """
    )
  }

  private static func confirm(_ cluster: UInt64) -> Bool {
    guard Process.isInteractive else {
      printMessage("error: nobody is there to agree; say --yes")
      return false
    }
    Process.prompt("Go on alone as cluster \(hex(cluster))? [y/N] ")
    return ["y", "yes"].contains(readLine()?.lowercased())
  }

  private static func printNextSteps(_ path: String, _ cluster: UInt64) {
    printMessage(
      """
      Start it as before, with --cluster-id \(hex(cluster)). It is alone: if it fails, everything
      stops. Add two more, with new ids and empty directories:
        kvd --id ID --cluster-id \(hex(cluster)) --join --listen ADDRESS --data-dir DIRECTORY
        kvctl member add ADDRESS
      """
    )
  }

  private static func hex(_ cluster: UInt64) -> String { String(cluster, radix: 16) }
  private static func printMessage(_ text: String) { Process.printError(text) }
}

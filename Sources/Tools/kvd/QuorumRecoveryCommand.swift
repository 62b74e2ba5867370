import RoostCLI
import RoostNode
import RoostPlatform

/// The `kvd --force-new-cluster` command, which turns a surviving member into a single-node cluster
/// and exits.
enum QuorumRecoveryCommand {
  struct RecoveryArguments {
    let path: String
    let cluster: UInt64
    let isConfirmed: Bool
    let salvages: Bool
  }

  /// Runs the command and returns its exit code.
  static func run(_ arguments: Arguments) -> Int32 {
    do throws(NodeError) {
      return try recover(arguments)
    } catch {
      printMessage("error: \(error)")
      return ServerArguments.exitCode(for: error)
    }
  }

  private static func recover(_ arguments: Arguments) throws(NodeError) -> Int32 {
    let options = try ServerArguments.parseRecovery(arguments)
    let (path, cluster) = (options.path, options.cluster)
    if try QuorumRecovery.resume(at: path, as: cluster) {
      printMessage("Completed the interrupted quorum recovery.")
      printNextSteps(path, cluster)
      return 0
    }
    let recovery = try QuorumRecovery(
      of: path,
      salvages: options.salvages,
      progress: printMessage
    )
    printSummary(recovery.finding)
    if !options.isConfirmed, !confirm(cluster) {
      printMessage("Nothing was changed.")
      return NodeExitCode.usage
    }
    let oldFilesPath = try recovery.perform(as: cluster)
    printMessage(
      """
      Member \(recovery.finding.member) now forms cluster \(hex(cluster)). Old files: \
      \(oldFilesPath)
      """
    )
    printNextSteps(path, cluster)
    return 0
  }

  private static func printSummary(_ finding: QuorumRecovery.Finding) {
    printMessage(
      """
      Member \(finding.member) of cluster \(finding.cluster) has \(finding.keyCount) keys. Its log \
      ends at index \(finding.lastIndex) in term \(finding.lastTerm).
      """
    )
    for line in finding.corruptions + finding.droppedKeys { printMessage("warning: \(line)") }
    guard !finding.otherMembers.isEmpty else { return }
    let others = finding.otherMembers.map { "\($0)" }.joined(separator: " and ")
    let isSingular = finding.otherMembers.count == 1
    printMessage(
      """
      \(isSingular ? "Member" : "Members") \(others) will be removed permanently, and any writes
      missing from this log will be lost. If another member survived, compare the logs
      with 'kvctl journal check DIRECTORY' and recover the member with the highest
      last term, breaking ties by last index.
      """
    )
  }

  private static func confirm(_ cluster: UInt64) -> Bool {
    guard Process.isInteractive else {
      printMessage("error: cannot ask for confirmation without a terminal; pass --yes")
      return false
    }
    Process.prompt("Create single-node cluster \(hex(cluster))? [y/N] ")
    return ["y", "yes"].contains(readLine()?.lowercased())
  }

  private static func printNextSteps(_ path: String, _ cluster: UInt64) {
    printMessage(
      """
      Restart the node with --cluster-id \(hex(cluster)). A single-node cluster has no fault
      tolerance, so add two members with empty data directories (old IDs can be reused):
        kvd --id ID --cluster-id \(hex(cluster)) --join --listen ADDRESS --data-dir DIRECTORY
        kvctl member add ADDRESS
      """
    )
  }

  private static func hex(_ cluster: UInt64) -> String { String(cluster, radix: 16) }
  private static func printMessage(_ text: String) { Process.printError(text) }
}

import RoostCLI
import RoostNode
import RoostPlatform

/// The `kvd --force-new-cluster` command, which turns a surviving member into a single-node cluster
/// and exits.
enum QuorumRecoveryCommand {
  struct RecoveryArguments {
    let path: String
    /// The new cluster's ID, or `nil` to keep the ID.
    let cluster: UInt64?
    let isConfirmed: Bool
    let salvages: Bool
    let revisionBump: UInt64
  }

  /// Runs the command and returns its exit code.
  static func run(_ arguments: Arguments) throws(NodeError) -> Int32 {
    let options = try ServerArguments.parseRecovery(arguments)
    let path = options.path
    let cluster = options.cluster
    do throws(SystemError) {
      // The service couldn't use files that belong to root.
      try Process.becomeOwner(of: path)
    } catch {
      throw .system("\(error)")
    }
    if try QuorumRecovery.resume(at: path) {
      Process.printError("Completed the interrupted quorum recovery, with its original options.")
      printNextSteps()
      return 0
    }
    let recovery = try QuorumRecovery(
      of: path,
      salvages: options.salvages,
      revisionBump: options.revisionBump,
      progress: Process.printError
    )
    printSummary(recovery.finding)
    if !options.isConfirmed, !confirm() {
      Process.printError("Nothing was changed.")
      return NodeExitCode.usage
    }
    let oldFilesPath = try recovery.perform(as: cluster.map { RoostClusterID($0) })
    Process.printError(
      "Member \(recovery.finding.member) now forms a cluster. Old files: \(oldFilesPath)"
    )
    printNextSteps()
    return 0
  }

  private static func printSummary(_ finding: QuorumRecovery.Finding) {
    Process.printError(
      """
      Member \(finding.member) of cluster \(finding.cluster) has \(finding.keyCount) keys. Its log \
      ends at index \(finding.lastIndex) in term \(finding.lastTerm).
      """
    )
    for line in finding.corruptions + finding.droppedKeyDescriptions + finding.warnings {
      Process.printError("warning: \(line)")
    }
    guard !finding.otherMembers.isEmpty else { return }
    let others = finding.otherMembers.map { "\($0)" }.joined(
      separator: finding.otherMembers.count == 2 ? " and " : ", "
    )
    let isSingular = finding.otherMembers.count == 1
    Process.printError(
      """
      \(isSingular ? "Member" : "Members") \(others) will be removed permanently, and any writes
      missing from this log will be lost. If another member survived, compare the logs
      with 'kvctl debug journal check DIRECTORY' and recover the member with the highest
      last term, breaking ties by last index.
      """
    )
  }

  private static func confirm() -> Bool {
    guard Process.isInteractive else {
      Process.printError("error: cannot ask for confirmation without a terminal; pass --yes")
      return false
    }
    Process.prompt("Create a single-node cluster? [y/N] ")
    return ["y", "yes"].contains(readLine()?.lowercased())
  }

  private static func printNextSteps() {
    Process.printError(
      """
      Start the node. A single-node cluster has no fault tolerance, so also start the other nodes
      with empty data directories, and add them:
        kvctl member add ADDRESS...
      """
    )
  }
}

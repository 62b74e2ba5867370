import RoostBase
import RoostDisk
import RoostJournal
import RoostPlatform
import RoostRaft
import RoostReplica
import RoostRestore
import RoostStorage
import RoostStore
public import RoostValues
import RoostWire

/// Turns a surviving member into a new single-node cluster after permanent loss of quorum.
///
/// The new cluster starts with every entry in the member's log, including uncommitted ones. It has
/// a new identity, so old members can't connect to it if they return. The original files are
/// moved to a subdirectory unmodified.
public final class QuorumRecovery {
  /// A summary of the surviving member's data directory.
  public struct Finding: Sendable, Equatable {
    /// The member's ID, which stays the same in the new cluster.
    public let member: MemberID
    /// The ID of the old cluster, in hexadecimal.
    package let cluster: String
    /// The index of the last log entry.
    package let lastIndex: UInt64
    /// The term of the last log entry.
    package let lastTerm: UInt64
    /// The IDs of the other members, which won't be part of the new cluster.
    public let otherMembers: [MemberID]
    /// The number of keys recovered.
    public let keyCount: Int
    /// Human-readable descriptions of any corruption found and, after a salvage, of what was lost.
    public let corruptions: [String]
    /// Human-readable descriptions of the keys that end with their sessions or have expired.
    public let droppedKeyDescriptions: [String]
    /// Human-readable reasons why revisions or fencing tokens may repeat, such as a wrong clock.
    public let warnings: [String]
  }

  /// A summary of the data that would be recovered.
  public let finding: Finding
  private let path: String
  /// The locked directory and its state, or `nil` once ``perform(as:)`` has used them.
  private var pending: (disk: FileDisk, seed: ClusterSeed)?
  private let identity: JournalIdentity
  private let contact: [UInt8]
  private let reporter: RestoreReporter

  /// Reads a stopped member's data directory without modifying it.
  ///
  /// - Parameters:
  ///   - path: The data directory.
  ///   - machine: The application's state machine. If `nil`, its snapshot is preserved as
  ///     opaque bytes, and the call fails if the log has later commands.
  ///   - salvages: Whether to keep the readable parts of damaged files instead of throwing.
  ///     ``Finding/corruptions`` then lists what was lost.
  ///   - revisionBump: A number to add to the revision, or 0 to set the revision from the clock.
  ///     See ``StartMode/RestoreOptions/init(salvages:revisionBump:)``.
  ///   - progress: Called with a line of text at the start of each step, and every few seconds
  ///     during long ones. It is also called by ``perform(as:)``.
  /// - Throws: ``NodeError`` if the directory can't be read, is damaged, or contains no data.
  public init(
    of path: String,
    running machine: (any StateMachine.Type)? = nil,
    salvages: Bool = false,
    revisionBump: UInt64 = 0,
    progress: @escaping (String) -> Void = { _ in }
  ) throws(NodeError) {
    self.path = path
    let disk = try Self.open(path)
    reporter = RestoreReporter(emit: progress)
    var options = RestoreOptions(budget: NodeLimits().memoryBudget, salvages: salvages)
    options.progress = reporter.update
    var survivor: SurvivingMember
    do throws(JournalError) {
      survivor = try SurvivingMember(
        reading: try JournalInspection(of: disk),
        machine: machine?.makeReplicated(),
        options: options
      )
    } catch {
      throw NodeError(error, "\(path): \(error.restoreDescription)")
    }
    let seed = try survivor.takeSeed(of: path, revisionBump: revisionBump)
    pending = (disk, seed)
    identity = survivor.identity
    let nodeID = survivor.identity.node
    let members = survivor.membership.members
    // A salvage may have lost the membership.
    guard survivor.membership[nodeID] != nil || salvages else {
      throw .storage("\(path) does not belong to a cluster member; recover from another node")
    }
    contact = survivor.membership[nodeID]?.contact ?? []
    var losses = survivor.salvageReport
    if survivor.membership[nodeID] == nil {
      losses.append(
        "lost the node's address; start it and run 'kvctl member move \(nodeID) ADDRESS'"
      )
    }
    finding = Finding(
      member: MemberID(nodeID.rawValue),
      cluster: "\(survivor.identity.cluster)",
      lastIndex: survivor.last.index.rawValue,
      lastTerm: survivor.last.term.rawValue,
      otherMembers: members.map(\.id).filter { $0 != nodeID }.map { MemberID($0.rawValue) },
      keyCount: Int(clamping: seed.state.status.keys),
      corruptions: survivor.findings.map { "\($0)" } + losses,
      droppedKeyDescriptions: seed.summary.droppedKeyDescriptions,
      warnings: seed.summary.warnings
    )
  }

  /// Converts the member into a single-node cluster and unlocks its directory, at most once.
  ///
  /// - Parameter cluster: A nonzero ID for the new cluster, or `nil` to keep the ID.
  /// - Returns: The path of the directory that now contains the original files.
  /// - Throws: ``NodeError`` if the ID is invalid or a disk operation fails. The original files
  ///   stay intact, and ``resume(at:)`` completes an interrupted recovery.
  public func perform(as cluster: RoostClusterID? = nil) throws(NodeError) -> String {
    guard cluster != 0 else { throw .usage("cluster ID must not be 0") }
    guard let (disk, seed) = pending.take() else {
      throw .configuration("this recovery of \(path) has already been performed")
    }
    defer { withExtendedLifetime(disk) {} }
    var random = SplitMix64(seed: SystemRandom.next())
    let journal = seed.journal(
      of: Member(
        identity.node,
        incarnation: Incarnation(SystemRandom.next() | 1),
        contact: contact
      ),
      in: cluster.map { ClusterID($0.rawValue) } ?? identity.cluster,
      identity: ClusterIdentity(random: &random)
    )
    let oldFiles: String
    do throws(JournalError) {
      oldFiles = try Journal.replace(on: disk, with: journal) {
        reporter.update(seed.progress(afterWriting: $0))
      }
    } catch {
      throw NodeError(error, "\(path): \(error.restoreDescription)")
    }
    try NodeStartup.openAuditLog(in: path, log: nil).restart(because: "cluster.forceNew")
    return "\(path)/\(oldFiles)"
  }

  /// Completes an interrupted quorum recovery.
  ///
  /// - Parameter path: The data directory.
  /// - Returns: Whether an interrupted recovery was found and completed.
  /// - Throws: ``NodeError`` if the directory can't be opened or the recovery can't be completed.
  public static func resume(at path: String) throws(NodeError) -> Bool {
    let disk = try open(path)
    do throws(JournalError) {
      return try Journal.finishReplacement(on: disk)
    } catch {
      throw NodeError(error, "\(path): \(error)")
    }
  }

  private static func open(_ path: String) throws(NodeError) -> FileDisk {
    do throws(SystemError) {
      // Check that the directory exists, because `FileDisk` would create it.
      _ = try Directory(at: path)
    } catch {
      throw NodeError(error, "cannot open \(path): \(error.reason)")
    }
    do throws(DiskError) {
      return try FileDisk(at: path, ring: false)
    } catch {
      let hint = error.reason == .locked ? "; is the server still running? Stop it first" : ""
      throw NodeError(error, "\(error)\(hint)")
    }
  }
}

import RoostBase
import RoostDisk
import RoostJournal
import RoostPlatform
import RoostRaft
import RoostStorage
import RoostStore
public import RoostValues
import RoostWire

/// Makes a new cluster of one out of a member that has survived the loss of its cluster's majority.
///
/// The cluster begins with everything in the member's log, committed or not. Its number is new, so lost members that come back can't
/// meet it. The old files are moved into a folder and not changed.
public struct QuorumRecovery {
  /// What a member's directory holds.
  public struct Finding: Sendable, Equatable {
    /// The member's number, which it keeps.
    public let member: UInt64
    /// The number of the cluster that is given up, in hexadecimal.
    public let cluster: String
    /// The last entry of the member's log.
    public let lastEntry: UInt64
    /// The term of that entry.
    public let lastTerm: UInt64
    /// The other members, which are given up.
    public let others: [UInt64]
    /// How many keys there are.
    public let keys: Int
    /// Sentences about what is not as it was written.
    public let damages: [String]
  }

  /// What was found.
  public let finding: Finding
  private let path: String
  private let disk: FileDisk
  private let survivor: SurvivingMember

  /// Reads the directory of a member that does not run, and changes nothing in it.
  ///
  /// - Parameters:
  ///   - path: The data directory.
  ///   - machine: The application's state machine. If `nil`, its data is preserved as opaque bytes,
  ///     and the application applies the remaining commands at its next start.
  ///   - progress: Is told the name of each file of the log before it is read.
  /// - Throws: If the directory can't be read, or holds nothing that could be saved.
  public init(
    of path: String,
    running machine: (any StateMachine.Type)? = nil,
    progress: @escaping (String) -> Void = { _ in }
  ) throws(NodeError) {
    self.path = path
    disk = try Self.open(path)
    do throws(JournalError) {
      survivor = try SurvivingMember(
        reading: try JournalInspection(of: disk),
        machine: machine?.makeReplicated(),
        progress: progress
      )
    } catch {
      throw .storage("\(path): \(error)")
    }
    let own = survivor.identity.node
    guard survivor.last.index > .zero else {
      let reasons = survivor.findings.map { "; \($0)" }.joined()
      throw .storage("\(path) holds nothing that could be saved\(reasons)")
    }
    guard survivor.membership[own] != nil else {
      throw .storage("\(path) is of a node that was no member of its cluster: take another one")
    }
    finding = Finding(
      member: own.rawValue,
      cluster: "\(survivor.identity.cluster)",
      lastEntry: survivor.last.index.rawValue,
      lastTerm: survivor.last.term.rawValue,
      others: survivor.membership.members.map(\.id).filter { $0 != own }.map(\.rawValue),
      keys: Int(clamping: survivor.state.status.keys),
      damages: survivor.findings.map { "\($0)" }
    )
  }

  /// Makes the member a cluster of its own.
  ///
  /// - Parameter cluster: The number of the new cluster, which no other has.
  /// - Returns: Where the old files are.
  /// - Throws: If the disk fails. The old files are whole; the same call goes on where this one was.
  public func perform(as cluster: UInt64) throws(NodeError) -> String {
    let new = ClusterID(cluster)
    guard new != .zero, new != survivor.identity.cluster else {
      throw .usage(
        "the new cluster needs a number of its own, not \(new): the lost members must not take it for theirs"
      )
    }
    let identity = JournalIdentity(cluster: new, node: survivor.identity.node)
    let incarnation = Incarnation(SystemRandom.next() | 1)
    let contact = survivor.membership[identity.node]?.contact ?? []
    let alone = Member(identity.node, incarnation: incarnation, contact: contact)
    do throws(ClusterSeed.SeedError) {
      let seed = try survivor.seed()
      let journal = seed.journal(of: identity, incarnation: incarnation, members: [alone])
      do throws(JournalError) {
        try Journal.replace(on: disk, by: journal)
      } catch {
        throw ClusterSeed.SeedError.journal(error)
      }
    } catch {
      throw .storage("\(path): \(error)")
    }
    return "\(path)/\(Journal.replacedFolder(for: new))"
  }

  /// Finishes a rescue that was interrupted; answers whether there was one.
  public static func resume(at path: String, as cluster: UInt64) throws(NodeError) -> Bool {
    let disk = try open(path)
    do throws(JournalError) {
      guard let identity = try Journal.unfinishedReplacement(on: disk) else { return false }
      let wanted = JournalIdentity(cluster: ClusterID(cluster), node: identity.node)
      return try Journal.finishReplacement(on: disk, as: wanted)
    } catch {
      throw .storage("\(path): \(error)")
    }
  }

  private static func open(_ path: String) throws(NodeError) -> FileDisk {
    do throws(SystemError) {
      // A disk makes the directory if it is missing.
      _ = try Directory(at: path)
    } catch {
      throw .storage("\(path) can't be opened: \(error.reason)")
    }
    do throws(DiskError) {
      return try FileDisk(at: path, ring: false)
    } catch {
      let hint = error.reason == .locked ? "; is the server still running? Stop it first" : ""
      throw .storage("\(error)\(hint)")
    }
  }
}

import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
package import RoostStore

/// Chooses the clients to disconnect when the process holds memory that nothing is charged for.
///
/// Closing a connection frees all that it holds, however wrong its charge is. The guard tries one
/// account per measurement, until the memory falls or it has tried them all.
struct MemoryGuard: Sendable {
  struct Suspect: Sendable {
    let account: AccountID
    /// The account's user, or `nil` for the strangers.
    let user: MemoryLedger.User?
    let recentWork: Int

    /// A value that is lowest for the busiest account, and highest for admins.
    fileprivate var rank: (Int, Int, Int) {
      (user?.isAdmin == true ? 1 : 0, -recentWork, account.index)
    }
  }

  private var triedUsers: Set<MemoryLedger.User?> = []
  /// The unexplained memory that remained after every account was tried.
  private(set) var toleratedByteCount = 0

  /// Returns the next account to disconnect, or `nil` if the clients aren't the cause.
  mutating func choose(among suspects: [Suspect], unexplainedByteCount: Int) -> AccountID? {
    let untried = suspects.filter { !triedUsers.contains($0.user) }
    guard let suspect = untried.min(by: { $0.rank < $1.rank }) else {
      triedUsers = []
      toleratedByteCount = unexplainedByteCount
      return nil
    }
    triedUsers.insert(suspect.user)
    return suspect.account
  }

  /// Records a measurement that calls for no action.
  mutating func didRecover(unexplainedByteCount: Int) {
    triedUsers = []
    toleratedByteCount = min(toleratedByteCount, max(unexplainedByteCount, 0))
  }
}

extension Server {
  /// The start of the line that is logged when the ``MemoryGuard`` acts, which tests look for.
  package static let unaccountedMemoryMessage = "unaccounted memory"
  /// The memory for code, threads, and the journal's buffers.
  private static let baseByteCount = 48 << 20

  /// Disconnects an account's clients if the process is nearly full for no known reason.
  ///
  /// Call this only right after returning free memory to the system, and only if the process has
  /// no other use for memory than this node.
  package mutating func shedUnaccountedMemory(processByteCount: Int, of budget: MemoryBudget) {
    // A state that is being loaded isn't measured yet.
    guard !replica.isLoadingState, !hasBootstrapState, !evictor.isClosingWholeAccount else {
      return
    }
    let unexplained = processByteCount - explainedByteCount
    guard budget.roomForConnections(besides: processByteCount) < 0,
      unexplained > memoryGuard.toleratedByteCount + budget.bufferByteCount
    else { return memoryGuard.didRecover(unexplainedByteCount: unexplained) }
    guard let account = memoryGuard.choose(among: suspects, unexplainedByteCount: unexplained)
    else { return }
    metrics.increment(\.memoryGuardEvictions)
    let clients = account.isUser ? "one user's clients" : "the unauthenticated clients"
    log(
      .error,
      """
      \(Self.unaccountedMemoryMessage): the process uses \(processByteCount >> 20) of \
      \(budget.processByteCount >> 20) MiB, which is \(unexplained >> 20) MiB more than expected; \
      disconnecting \(clients). Please report this as a bug
      """
    )
    evictor.closeAll(of: account)
  }

  /// The memory of the state, the log, and the connections, with room for their estimates' errors.
  private var explainedByteCount: Int {
    let links = connections.memberIDs.reduce(0) { $0 + measureCharge(of: $1).bufferByteCount }
    let measured = replica.state.memoryByteCount + replica.consensus.byteCount(after: .zero)
    let estimated = links + memory.totalByteCount + replica.state.tableByteCount
    return Self.baseByteCount + measured + estimated / 2 * 3
  }

  private var suspects: [MemoryGuard.Suspect] {
    var work: [AccountID: Int] = [:]
    for id in connections.ids(in: 0..<connections.slotCount) where !connections[id].source.isOwner {
      work[connections[id].charge.account, default: 0] += connections[id].activity.recentWork
    }
    return work.filter { $0.key.isUser || $0.key == .strangers }.map {
      let user = $0.key.isUser ? memory.ledger[$0.key].user : nil
      return MemoryGuard.Suspect(account: $0.key, user: user, recentWork: $0.value)
    }
  }
}

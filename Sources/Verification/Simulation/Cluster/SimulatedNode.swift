import RoostBase
import RoostRaft
import RoostReplica
import RoostServer
import RoostStorage
import RoostStore

/// A simulated host with a disk and a clock.
///
/// The host outlives the server processes that run on it.
final class SimulatedNode {
  /// The progress of a deliberate change to the node's state.
  enum Divergence {
    /// The state will be changed at the next start.
    case pending
    case injected
  }

  /// A disk that was taken out of the host, with the checker state that belongs to it.
  struct RemovedDisk {
    fileprivate let disk: SimulatedDisk
    fileprivate let durability: DurabilityChecker
    let incarnation: Incarnation
  }

  let index: Int
  private(set) var disk: SimulatedDisk
  /// The incarnation of the node's current journal.
  var incarnation = Incarnation.zero
  var clock: VirtualClock
  var random: SplitMix64
  /// The node's last log index when its previous process terminated.
  var lastIndexAtCrash = LogIndex.zero
  var leaderTermAtCrash = Term.zero
  /// Whether the original disk has been replaced.
  private(set) var hasNewDisk = false
  /// Whether the node runs on an empty disk only until its previous one returns.
  var hasTemporaryDisk = false
  /// The identity of the node's cluster as of its last step, or 0 if it has no membership.
  var identity = ClusterIdentity.zero
  /// Tracks the state that the node has reported to its peers as durable.
  var durability = DurabilityChecker()
  var process: NodeProcess?
  var startCount: UInt64 = 0
  /// Whether the host is powered on, even if no process is running.
  var hasPower = true
  /// The time until which the process is suspended.
  var pausedUntil: UInt64 = 0
  /// The last time at which a part of an append or a snapshot arrived over a saturated link.
  var lastSlowTransferTime: UInt64 = 0
  /// A power failure scheduled to occur after a number of server steps.
  var pendingPowerLoss: (steps: Int, downtime: UInt64)?
  /// The wakeup delay under CPU contention, or `nil` to use the plan's delay.
  var turnDelay: ClosedRange<UInt64>?
  var baselineLatency: SimulatedDisk.Latency
  /// A power failure scheduled to occur after a number of disk operations during the next startup.
  var startupPowerLoss: (operations: Int, downtime: UInt64)?
  /// The file that is missing until the next start.
  var hiddenFile: String?
  /// The operator's backup of the data directory.
  var backup: SimulatedDisk.Backup?
  /// The original data directory, set aside while a restored backup replaces it.
  var originalFiles: SimulatedDisk.MovedFiles?
  /// Whether the node's next process runs the upgraded binary.
  var isUpgraded = false
  /// The application's state machine that the node's next process runs in place of the plan's.
  var application: (any ReplicatedMachine)?
  /// Whether an operator procedure has damaged any of the node's files.
  var wasDamagedByProcedure = false
  /// The deliberate divergence that hasn't been repaired yet, if any.
  var divergence: Divergence?

  init(index: Int, disk: SimulatedDisk, clock: VirtualClock, random: SplitMix64) {
    self.index = index
    self.disk = disk
    self.clock = clock
    self.random = random
    baselineLatency = disk.latency
  }

  /// Replaces the disk with an empty one.
  func replaceDisk() {
    hasNewDisk = true
    identity = .zero
    hiddenFile = nil
    durability = DurabilityChecker()
    disk = SimulatedDisk(random: random.split(), latency: baselineLatency)
  }

  /// Installs a disk that was removed earlier, or an empty one, and returns the previous disk.
  func swapDisk(for other: RemovedDisk?) -> RemovedDisk {
    let removed = RemovedDisk(disk: disk, durability: durability, incarnation: incarnation)
    if let other {
      disk = other.disk
      durability = other.durability
      incarnation = other.incarnation
      hasTemporaryDisk = false
      identity = .zero
    } else {
      replaceDisk()
    }
    return removed
  }

  var id: NodeID { NodeID(UInt64(index + 1)) }
}

/// The volatile state of a running node, which is lost in a crash.
final class NodeProcess {
  /// An event queued for the node's next turn.
  enum Event {
    case accepted(SimulatedConnection)
    case connected(SimulatedConnection)
    case readable(SimulatedConnection)
    case writable(SimulatedConnection)
    case closed(SimulatedConnection)
    /// A false hint that the leader has failed.
    case failureHint
    /// A membership change requested by the operator.
    case membershipChange([Member])
    case replacement(NodeID)
    case leadershipTransfer
    case shutdown
    case backupLoaded(RestoreEvent, for: ClusterIdentity)
  }

  let generation: UInt64
  var server: Server
  let storage: Storage
  /// The open connections, keyed by the server's connection tokens.
  var connections: [UInt64: SimulatedConnection] = [:]
  var pendingEvents: [Event] = []
  var lastTurnTime: Instant
  var nextTurn: UInt64 = .max
  /// The end of the log before corruption truncated it, or `.start` if it wasn't truncated.
  let lastPositionBeforeCorruption: LogPosition
  /// The identity that the process found on its disk, or 0 if there was none.
  let initialIdentity: ClusterIdentity
  /// The parts of a backup that an operator has sent so far.
  var receivedBackup: [UInt8] = []
  /// The time between the exit and the restart, or `nil` unless the node is shutting down.
  var downtimeAfterShutdown: UInt64?
  /// Whether a snapshot is being saved.
  var isSavingSnapshot = false
  /// Whether the process has started loading a snapshot that it received.
  var hasRequestedLoad = false
  /// The state most recently written to the protocol trace.
  var lastTracedState = ""
  /// The highest applied index that the checker has verified.
  var checkedIndex: LogIndex
  /// The most recently observed leadership status.
  var leadership = LeaderReport()
  var term: Term { leadership.term }
  /// The latest term in which this node's leadership was checked.
  var checkedLeaderTerm = Term.zero
  /// The commit index at the last check of this node's leadership.
  var checkedCommitIndex = LogIndex.zero
  /// The index of the last entry submitted to storage.
  var lastStagedIndex = LogIndex.zero
  var lastProposedIndex = LogIndex.zero
  /// The tickets of writes that aren't durable yet, oldest first.
  var pendingWrites: [UInt64] = []
  /// The addresses dialed so far, used by the `peerNotReconnected` injected bug.
  var dialedAddresses: Set<String> = []

  init(
    generation: UInt64,
    server: Server,
    storage: Storage,
    lastPositionBeforeCorruption: LogPosition,
    now: Instant
  ) {
    self.lastPositionBeforeCorruption = lastPositionBeforeCorruption
    self.generation = generation
    self.server = server
    self.storage = storage
    lastTurnTime = now
    checkedIndex = server.replica.applied
    initialIdentity = server.replica.consensus.membership.identity
  }

  /// Accesses the server in place, avoiding the reference counting overhead of a copy.
  @inline(__always)
  func withServer<Result>(_ body: (inout Server) -> Result) -> Result { body(&server) }

  @inline(__always)
  func withReplica<Result>(_ body: (inout Replica) -> Result) -> Result { body(&server.replica) }
}

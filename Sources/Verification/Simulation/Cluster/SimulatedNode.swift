import RoostBase
import RoostRaft
import RoostReplica
import RoostServer
import RoostStorage

/// A machine with its disk and clock, whether a node runs on it or not.
final class SimulatedNode {
  let number: Int
  private(set) var disk: SimulatedDisk
  /// Which journal it has.
  var incarnation = Incarnation.zero
  var clock: VirtualClock
  var random: SplitMix64
  /// What the node had when it went down.
  var lastIndexAtEnd = LogIndex.zero
  var wasLeaderIn = Term.zero
  /// Whether the disk is not the first one any more.
  private(set) var hasNewDisk = false
  /// What it said of its disk to others.
  var durability = DurabilityChecker()
  var process: NodeProcess?
  var startCount: UInt64 = 0
  /// Whether the machine is on; a program can have ended on one that is.
  var hasPower = true
  /// The machine stands still until then.
  var pausedUntil: UInt64 = 0
  /// After so many more steps of a turn the power goes.
  var fuse: (steps: Int, down: UInt64)?
  /// How long it takes to look at what has come, while others keep its processor busy.
  var turnDelay: ClosedRange<UInt64>?
  var usualLatency: SimulatedDisk.Latency
  /// After so many operations of the disk at the next start the power goes.
  var startFuse: (operations: Int, down: UInt64)?
  /// The file that is missing until the next start.
  var hiddenFile: String?
  /// What its operator has copied of its directory.
  var copy: SimulatedDisk.Backup?
  /// The directory itself, while the copy is in its place.
  var original: SimulatedDisk.MovedFiles?

  init(number: Int, disk: SimulatedDisk, clock: VirtualClock, random: SplitMix64) {
    self.number = number
    self.disk = disk
    self.clock = clock
    self.random = random
    usualLatency = disk.latency
  }

  /// An empty disk takes the place of the one that was.
  func replaceDisk() {
    hasNewDisk = true
    hiddenFile = nil
    durability = DurabilityChecker()
    disk = SimulatedDisk(random: random.split(), latency: usualLatency)
  }

  var id: NodeID { NodeID(UInt64(number + 1)) }

  func isRunning(_ life: UInt64) -> Bool { self.process?.number == life }
}

/// A node from one start to its end: what a crash takes away.
final class NodeProcess {
  /// Something that waits for the node's next turn.
  enum Arrival {
    case accepted(SimulatedConnection)
    case connected(SimulatedConnection)
    case readable(SimulatedConnection)
    case writable(SimulatedConnection)
    case ended(SimulatedConnection)
    /// What its operator wants.
    case change([Member])
    case handOver
  }

  let number: UInt64
  var server: Server
  let storage: Storage
  /// By the server's names for them.
  var connections: [UInt64: SimulatedConnection] = [:]
  var arrivals: [Arrival] = []
  var lastNow: Instant
  var nextTurn: UInt64 = .max
  /// Where the log once ended, if damage has taken a part of it.
  let lastPositionBeforeCorruption: LogPosition
  /// A snapshot of which a part had come before the start.
  var begunBefore: SnapshotDescriptor?
  /// Whether it writes a snapshot of its state.
  var isSaving = false
  /// What was last recorded of it.
  var recorded = ""
  /// How far the checker has seen it apply.
  var checked: LogIndex
  /// Who leads, as it was seen last.
  var leadership = LeaderReport()
  var role = RoostRaft.Role.follower
  var term = Term.zero
  /// The term of its newest leadership that was checked.
  var ledIn = Term.zero
  /// The newest entry that was handed to the disk, and the newest of those that this node proposed.
  var lastStaged = LogIndex.zero
  var lastOwn = LogIndex.zero
  /// Tickets of writes that are not durable, oldest first.
  var pendingWrites: [UInt64] = []
  /// Members that it has dialled, for a planted bug.
  var dialed: Set<String> = []

  init(
    number: UInt64,
    server: Server,
    storage: Storage,
    lastPositionBeforeCorruption: LogPosition,
    now: Instant
  ) {
    self.lastPositionBeforeCorruption = lastPositionBeforeCorruption
    self.number = number
    self.server = server
    self.storage = storage
    lastNow = now
    checked = server.replica.applied
  }

  /// Looks at the server where it lies: a copy would count every reference in it.
  @inline(__always)
  func withServer<Answer>(_ body: (inout Server) -> Answer) -> Answer { body(&server) }

  @inline(__always)
  func withReplica<Answer>(_ body: (inout Replica) -> Answer) -> Answer { body(&server.replica) }
}

import RoostBase
import RoostRaft

/// The node properties that the search needs most often, precomputed for speed.
struct NodeSummary {
  let id: NodeID
  let term: UInt64
  let durableTerm: UInt64
  let isLeader: Bool
  let isCandidate: Bool
  let memoryLog: ExploredLogs.ID
  let diskLog: ExploredLogs.ID
  let committedLog: ExploredLogs.ID

  init(_ node: ExploredNode, _ logs: inout ExploredLogs) {
    let core = node.core
    id = node.id
    term = core.term.rawValue
    durableTerm = node.disk.hardState.term.rawValue
    isLeader = core.isLeader
    isCandidate = core.role == .candidate
    memoryLog = logs.memoryLog(of: node)
    diskLog = logs.diskLog(of: node)
    committedLog = logs.prefix(of: memoryLog, length: core.commitIndex.rawValue)
  }
}

/// The message properties that the search needs most often.
struct PacketSummary {
  enum Kind {
    /// A reply that only a candidate or leader in the message's term can use.
    case response
    /// A reply whose only possible effect is to advance the recipient's term.
    case termUpdate
    case preVoteResponse(attempt: UInt64)
    case preVoteRequest(attempt: UInt64)
    case request
  }

  let sender: Int
  let recipient: Int
  let term: UInt64
  let kind: Kind

  init(_ packet: ExploredPacket) {
    sender = Int(packet.sender.rawValue) - 1
    recipient = Int(packet.recipient.rawValue) - 1
    term = packet.message.term.rawValue
    let origin = ExplorationModel.baseTime.nanoseconds
    switch packet.message.body {
    case .voteReply(granted: false), .newerTerm, .preVoteReply(_, granted: false):
      kind = .termUpdate
    case .voteReply, .accepted, .rejected, .snapshotReceived: kind = .response
    case .preVoteReply(let round, _): kind = .preVoteResponse(attempt: round - origin)
    case .preVoteRequest(let request): kind = .preVoteRequest(attempt: request.round - origin)
    case .voteRequest, .append, .heartbeat, .timeoutNow, .snapshotChunk, .readRequest, .readReply,
      .readRejected, .notice:
      kind = .request
    }
  }

  /// Returns whether the message can no longer affect the search.
  ///
  /// For example, a request is obsolete once its sender and recipient have both persisted a later
  /// term. Delivering the request could then only trigger a `newerTerm` reply.
  func isObsolete(_ sender: NodeSummary, _ recipient: NodeSummary) -> Bool {
    switch kind {
    case .response:
      guard recipient.durableTerm >= term else { return false }
      return recipient.term > term || !(recipient.isLeader || recipient.isCandidate)
    case .termUpdate: return recipient.durableTerm >= term
    case .preVoteResponse(let attempt):
      return recipient.durableTerm >= term && recipient.durableTerm > attempt
    case .preVoteRequest(let attempt): return sender.durableTerm > attempt
    case .request: return recipient.durableTerm > term && sender.durableTerm > term
    }
  }
}

/// The result of a step, expressed as interned node and message IDs.
struct ExploredTransition {
  let node: UInt32
  let firstPacket: UInt32
  let packetCount: UInt32
  /// An index into the cache's `observations`, or 0 if the step has none.
  let observation: UInt32
}

/// The commits, completed reads, and violation that a step produced.
struct StepObservation {
  var commits: [ExploredStep.Commit]
  var readsReady: [ReadyRead]
  var violation: String?
}

/// A cache of the node states, messages, and transitions encountered during a search.
///
/// The Raft core is deterministic, so it runs only once for each pair of node state and input. The
/// search itself operates on integer IDs.
struct TransitionCache {
  let model: ExplorationModel
  let symmetries: [[UInt64]]
  var logs = ExploredLogs()

  private(set) var nodes: [ExploredNode] = []
  private(set) var nodeSummaries: [NodeSummary] = []
  /// The hash of each node state under each symmetry.
  private(set) var nodeHashes: [UInt64] = []
  private var nodeIDs = ExploredTable()

  private(set) var packets: [ExploredPacket] = []
  private(set) var packetSummaries: [PacketSummary] = []
  private(set) var packetHashes: [UInt64] = []
  private var packetIDs = ExploredTable()

  private(set) var transitions: [ExploredTransition] = []
  private(set) var sentPackets: [UInt32] = []
  private(set) var observations: [StepObservation] = [
    StepObservation(commits: [], readsReady: [], violation: nil)
  ]
  private var deliveries = ExploredTable(capacity: 1 << 16)
  /// The range of each node state's moves in `moves`, or `nil` if not yet computed.
  private var moveRanges: [Range<Int>?] = []
  private(set) var moves: [(move: ExploredMove, transition: UInt32)] = []

  init(_ model: ExplorationModel) {
    self.model = model
    symmetries = model.symmetries
  }

  // MARK: Interning

  mutating func intern(_ node: ExploredNode) -> UInt32 {
    let hash = Self.hash(node)
    if let existing = nodeIDs[hash] { return existing }
    let id = UInt32(nodes.count)
    nodeIDs.add(hash, id)
    nodes.append(node)
    nodeSummaries.append(NodeSummary(node, &logs))
    moveRanges.append(nil)
    for permutation in symmetries {
      nodeHashes.append(
        Self.hash(node.renamed { $0 == .zero ? $0 : Self.permute($0, permutation) })
      )
    }
    return id
  }

  mutating func intern(_ packet: ExploredPacket) -> UInt32 {
    let hash = Self.hash(packet)
    if let existing = packetIDs[hash] { return existing }
    let id = UInt32(packets.count)
    packetIDs.add(hash, id)
    packets.append(packet)
    packetSummaries.append(PacketSummary(packet))
    for permutation in symmetries {
      let renamed = ExploredPacket(
        sender: Self.permute(packet.sender, permutation),
        recipient: Self.permute(packet.recipient, permutation),
        message: packet.message
      )
      packetHashes.append(Self.hash(renamed))
    }
    return id
  }

  private static func permute(_ id: NodeID, _ permutation: [UInt64]) -> NodeID {
    NodeID(permutation[Int(id.rawValue) - 1])
  }

  /// The approximate memory usage, in bytes.
  var byteCount: Int {
    nodes.count * (MemoryLayout<ExploredNode>.stride + 1500) + packets.count * 400
      + transitions.count * 40 + moves.count * 40
  }

  private static func hash<Value: Hashable>(_ value: Value) -> UInt64 {
    var hasher = Hasher()
    hasher.combine(value)
    return UInt64(bitPattern: Int64(hasher.finalize()))
  }

  // MARK: Transitions

  mutating func delivery(of packet: UInt32, to node: UInt32) -> UInt32 {
    let key = Self.mix(UInt64(node) << 32 | UInt64(packet))
    if let existing = deliveries[key] { return existing }
    var step = ExploredStep(from: nodes[Int(node)], in: model)
    step.deliver(packets[Int(packet)])
    let id = add(step)
    deliveries.add(key, id)
    return id
  }

  /// Returns the range of the node's moves in ``moves``, computing them on first use.
  mutating func moves(of node: UInt32) -> Range<Int> {
    let index = Int(node)
    if let range = moveRanges[index] { return range }
    let enabledMoves = nodes[index].moves(in: model)
    let first = moves.count
    for move in enabledMoves { moves.append((move, outcome(of: move, at: node))) }
    moveRanges[index] = first..<moves.count
    return first..<moves.count
  }

  /// Returns the ID of the transition that `move` produces, ignoring the model's budgets.
  mutating func outcome(of move: ExploredMove, at node: UInt32) -> UInt32 {
    var step = ExploredStep(from: nodes[Int(node)], in: model)
    step.perform(move, logs: &logs)
    return add(step)
  }

  private mutating func add(_ step: ExploredStep) -> UInt32 {
    let node = intern(step.node)
    let first = UInt32(sentPackets.count)
    for packet in step.packets { sentPackets.append(intern(packet)) }
    var observation: UInt32 = 0
    if !step.commits.isEmpty || !step.readsReady.isEmpty || step.violation != nil {
      observation = UInt32(observations.count)
      observations.append(
        StepObservation(
          commits: step.commits,
          readsReady: step.readsReady,
          violation: step.violation
        )
      )
    }
    transitions.append(
      ExploredTransition(
        node: node,
        firstPacket: first,
        packetCount: UInt32(step.packets.count),
        observation: observation
      )
    )
    return UInt32(transitions.count - 1)
  }

  /// Mixes the bits of `value` using the SplitMix64 finalizer, which is a bijection.
  static func mix(_ value: UInt64) -> UInt64 {
    var mixed = value &+ 0x9E37_79B9_7F4A_7C15
    mixed = (mixed ^ mixed >> 30) &* 0xBF58_476D_1CE4_E5B9
    mixed = (mixed ^ mixed >> 27) &* 0x94D0_49BB_1331_11EB
    return mixed ^ mixed >> 31
  }
}

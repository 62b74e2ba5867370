import RoostBase

/// A model checker that visits every reachable state of a small cluster in breadth-first order.
///
/// It feeds messages, write completions, crashes, timeouts, and requests to the production
/// `Consensus` type, and turns the effects into new messages and writes. States that are equal up
/// to a permutation of node IDs are expanded once. The first violation found has a shortest
/// possible trace.
///
/// The explorer uses no clock or threads. The caller runs ``explore(atMost:)`` repeatedly and
/// enforces its own time and memory limits.
package struct Explorer {
  package let model: ExplorationModel
  var cache: TransitionCache
  var histories: [ExploredHistory] = []
  private var historyIDs: [ExploredHistory: UInt32] = [:]
  private(set) var states = ExploredStates()
  private var queue = ExploredQueue()
  private var record: [UInt32] = []

  /// The state being expanded, whose successor is built in `next`.
  var current = ExploredCluster()
  var next = ExploredCluster()
  /// The messages sent by the current event that aren't already in flight.
  private var newPackets: [UInt32] = []
  /// The state after the prologue, where the search starts.
  private(set) var initialState = ExploredCluster()

  package private(set) var eventCount = 0
  /// The number of states that weren't expanded because they exceeded the message limit.
  package private(set) var prunedCount = 0
  package private(set) var depth = 0
  private var remainingAtDepth = 0
  private var abstractStates: Set<UInt64> = []
  package internal(set) var violation: Violation?

  /// A violated property and its counterexample.
  package struct Violation: Sendable {
    package let message: String
    /// The events that lead from the initial state to the violation.
    package let trace: [String]
  }

  package init(_ model: ExplorationModel) {
    self.model = model
    cache = TransitionCache(model)
    current.nodes = (1...UInt64(model.nodeCount)).map {
      cache.intern(ExploredNode(NodeID($0), in: model))
    }
    current.history = intern(ExploredHistory())
    runPrologue(model.prologue)
    initialState = current
    _ = states.insert(hash(of: current), parent: 0, action: 0)
    push(current)
    remainingAtDepth = 1
  }

  package var stateCount: Int { states.count }
  /// The number of distinct states, ignoring in-flight messages and node ID permutations.
  package var abstractStateCount: Int { abstractStates.count }
  package var frontierCount: Int { queue.count }
  package var isExhausted: Bool { queue.count == 0 }
  package var nodeStateCount: Int { cache.nodes.count }
  package var messageCount: Int { cache.packets.count }
  /// The number of transitions computed by running the Raft core.
  package var stepCount: Int { cache.transitions.count }
  /// The approximate memory usage of the visited set, queue, and transition cache, in bytes.
  package var byteCount: Int { states.byteCount + queue.byteCount + cache.byteCount }

  /// Expands up to `count` states, and returns `false` if the search is complete or found a
  /// violation.
  package mutating func explore(atMost count: Int) -> Bool {
    for _ in 0..<count {
      guard violation == nil, queue.removeFirst(into: &record) else { return false }
      if remainingAtDepth == 0 {
        remainingAtDepth = queue.count + 1
        depth += 1
      }
      remainingAtDepth -= 1
      current.read(record, nodeCount: model.nodeCount)
      expand()
    }
    return violation == nil && !isExhausted
  }

  private mutating func expand() {
    for slot in 0..<model.nodeCount {
      for index in cache.moves(of: current.nodes[slot]) {
        let (move, transition) = cache.moves[index]
        let action = ExploredAction(.move(index))
        visit(
          ExploredEvent(slot: slot, transition: transition, cost: move.cost, action: action)
        )
      }
    }
    for index in 0..<current.packets.count {
      visit(delivery(of: index))
      if model.duplicateLimit > 0 { visit(delivery(of: index, isDuplicate: true)) }
    }
  }

  mutating func delivery(of index: Int, isDuplicate: Bool = false) -> ExploredEvent {
    let packet = current.packets[index]
    let slot = cache.packetSummaries[Int(packet)].recipient
    return ExploredEvent(
      slot: slot,
      transition: cache.delivery(of: packet, to: current.nodes[slot]),
      packetIndex: index,
      cost: isDuplicate ? .duplicate : .free,
      action: ExploredAction(isDuplicate ? .duplicate(packet) : .delivery(packet))
    )
  }

  private mutating func visit(_ event: ExploredEvent) {
    guard violation == nil else { return }
    eventCount += 1
    var failure: String?
    guard apply(event, &failure) else { return }
    let stateID = states.insert(
      hash(of: next),
      parent: current.state,
      action: event.action.rawValue
    )
    guard stateID != nil || failure != nil else { return }
    failure = failure ?? self.findViolation(after: event.slot)
    if let failure {
      let path = states.path(to: current.state) + [event.action.rawValue]
      violation = Violation(message: failure, trace: trace(path))
    } else if let stateID {
      next.state = stateID
      push(next)
    }
  }

  private mutating func recordAbstractState(_ cluster: ExploredCluster) {
    guard model.countsAbstractStates else { return }
    let abstractState = ExploredCluster(history: cluster.history, nodes: cluster.nodes)
    abstractStates.insert(hash(of: abstractState, symmetryCount: cache.symmetries.count))
  }

  private mutating func push(_ cluster: ExploredCluster) {
    guard cluster.packets.count <= model.messageLimit else {
      prunedCount += 1
      return
    }
    recordAbstractState(cluster)
    cluster.write(to: &record)
    queue.append(record)
  }

  // MARK: Applying events

  /// Computes ``next`` from ``current``, or returns `false` if the event is over budget or has no
  /// effect.
  ///
  /// Merely consuming a message doesn't count as an effect, because anything reachable without the
  /// message is also reachable with it in flight.
  mutating func apply(_ event: ExploredEvent, _ failure: inout String?) -> Bool {
    let transition = cache.transitions[Int(event.transition)]
    let previousNode = current.nodes[event.slot]
    collectNewPackets(transition)
    if transition.node == previousNode, newPackets.isEmpty, transition.observation == 0 {
      return false
    }

    next.copy(current)
    next.nodes[event.slot] = transition.node
    guard updateHistory(event, transition, &failure) else { return false }
    if let packetIndex = event.packetIndex, event.cost != .duplicate {
      next.packets.remove(at: packetIndex)
    }
    for packet in newPackets where !isObsolete(packet) { next.packets.append(packet) }
    if transition.node != previousNode { dropObsoletePackets(event.slot, previousNode) }
    return true
  }

  private mutating func collectNewPackets(_ transition: ExploredTransition) {
    newPackets.removeAll(keepingCapacity: true)
    let first = Int(transition.firstPacket)
    for index in first..<(first + Int(transition.packetCount)) {
      let packet = cache.sentPackets[index]
      if !current.packets.contains(packet), !newPackets.contains(packet) {
        newPackets.append(packet)
      }
    }
  }

  private func isObsolete(_ packet: UInt32) -> Bool {
    guard model.usesStateReduction else { return false }
    let packetSummary = cache.packetSummaries[Int(packet)]
    return packetSummary.isObsolete(
      cache.nodeSummaries[Int(next.nodes[packetSummary.sender])],
      cache.nodeSummaries[Int(next.nodes[packetSummary.recipient])]
    )
  }

  private mutating func dropObsoletePackets(_ slot: Int, _ previousNode: UInt32) {
    let old = cache.nodeSummaries[Int(previousNode)]
    let new = cache.nodeSummaries[Int(next.nodes[slot])]
    guard
      old.term != new.term || old.durableTerm != new.durableTerm || old.isLeader != new.isLeader
        || old.isCandidate != new.isCandidate
    else { return }
    var index = 0
    while index < next.packets.count {
      if isObsolete(next.packets[index]) {
        next.packets.remove(at: index)
      } else {
        index += 1
      }
    }
  }

  private mutating func updateHistory(
    _ event: ExploredEvent,
    _ transition: ExploredTransition,
    _ failure: inout String?
  ) -> Bool {
    let old = cache.nodeSummaries[Int(current.nodes[event.slot])]
    let new = cache.nodeSummaries[Int(transition.node)]
    let isElected = new.isLeader && !(old.isLeader && old.term == new.term)
    guard
      event.cost != .free || transition.observation != 0 || isElected
        || new.committedLog != old.committedLog
    else { return true }

    var history = histories[Int(current.history)]
    guard history.charge(event.cost, in: model) else { return false }
    if isElected, !history.recordLeader(new.term) {
      failure = "election safety: a second leader in term \(new.term)"
    }
    if new.committedLog != old.committedLog, !history.recordCommit(new, cache.logs) {
      failure = "state machine safety: node \(new.id) committed conflicting entries"
    }
    let observation = cache.observations[Int(transition.observation)]
    failure = failure ?? observation.violation
    for commit in observation.commits where model.hasReliableDisks && !isDurable(commit, new) {
      failure = failure ?? "node \(new.id) committed index \(commit.index) without a durable quorum"
    }
    for read in observation.readsReady where !history.recordRead(read) {
      failure = failure ?? "node \(new.id) served a stale or duplicate read"
    }
    next.history = intern(history)
    return true
  }

  mutating func intern(_ history: ExploredHistory) -> UInt32 {
    if let existing = historyIDs[history] { return existing }
    let id = UInt32(histories.count)
    histories.append(history)
    historyIDs[history] = id
    return id
  }

  /// Returns the hash of a global state.
  ///
  /// If state reduction is enabled, states that differ only by a permutation of node IDs have the
  /// same hash.
  private func hash(of cluster: ExploredCluster) -> UInt64 {
    hash(of: cluster, symmetryCount: model.usesStateReduction ? cache.symmetries.count : 1)
  }

  private func hash(of cluster: ExploredCluster, symmetryCount: Int) -> UInt64 {
    let width = cache.symmetries.count
    var minHash = UInt64.max
    for symmetry in 0..<symmetryCount {
      var sum: UInt64 = 0
      for node in cluster.nodes { sum &+= cache.nodeHashes[Int(node) * width + symmetry] }
      for packet in cluster.packets { sum &+= cache.packetHashes[Int(packet) * width + symmetry] }
      minHash = min(minHash, sum)
    }
    return TransitionCache.mix(minHash ^ TransitionCache.mix(UInt64(cluster.history)))
  }
}

import RoostBase
import RoostJournal
import RoostRaft
import RoostReplica
import RoostSimulation
import RoostStorage
import RoostStore
import RoostWire
import Testing

/// Replicas with real journals on small simulated disks, connected by a perfect network.
///
/// All sizes are scaled down from the defaults: segments grow from 16 KiB to 32 KiB.
final class SmallDiskCluster {
  final class Node {
    let disk: SimulatedDisk
    var storage: Storage
    var replica: Replica
    var effects = ReplicaEffects()
    var savedCount = 0
    var failedSaveCount = 0

    init(_ id: NodeID, on disk: SimulatedDisk, of count: Int, now: Instant) throws {
      var settings = JournalSettings(segmentByteCount: 32768, blockSize: 512, payloadLimit: 10_000)
      settings.initialSegmentByteCount = 16384
      let loader = StateLoader()
      let (journal, recovered, state) = try loader.openJournal(
        on: disk,
        as: JournalIdentity(cluster: ClusterID(7), node: id),
        incarnation: .zero,
        settings: settings,
        wasMoved: false
      )
      var raft = RaftConfiguration()
      raft.inFlightByteLimit = 16384
      raft.messageByteLimit = 8192
      raft.snapshotChunkByteLimit = 8192
      let members = (1...count).map { Member(NodeID(UInt64($0)), contact: []) }
      var initialState = InitialState(recovered)
      if recovered.snapshot == nil {
        initialState.metadata = SnapshotMetadata(bootstrap: Membership(bootstrap: members))
      }
      self.disk = disk
      storage = Storage(journal, loader)
      replica = Replica(
        id: id,
        settings: raft,
        initialState: initialState,
        state: state,
        random: SplitMix64(seed: id.rawValue),
        now: now
      )
      replica.didStart(
        from: recovered.snapshot?.descriptor,
        appliedByteCount: recovered.appliedLog?.byteCount ?? 0
      )
    }
  }

  static let valueByteCount = 4000

  private(set) var nodes: [Node] = []
  private(set) var now = Instant(nanoseconds: 1_000_000_000)
  private var requestCount: UInt64 = 0
  private var lastReply: Reply?

  /// Starts a node for each amount of disk space.
  ///
  /// The quota keeps a store from filling a disk of its own. A shared disk is larger, and other
  /// files take up the difference.
  init(diskKilobytes: [Int], areShared: Bool = true) throws {
    for (index, kilobytes) in diskKilobytes.enumerated() {
      let disk = SimulatedDisk()
      disk.size = kilobytes << (areShared ? 15 : 10)
      disk.capacity = kilobytes << 10
      let id = NodeID(UInt64(index + 1))
      nodes.append(try Node(id, on: disk, of: diskKilobytes.count, now: now))
    }
    try run(seconds: 2)
  }

  func restart() throws {
    nodes = try nodes.map { node in
      node.disk.crash()
      return try Node(node.replica.id, on: node.disk, of: nodes.count, now: now)
    }
    try run(seconds: 2)
  }

  func run(seconds: Int) throws {
    for step in 0..<seconds * 10 {
      now = now.advanced(by: .milliseconds(100))
      for node in nodes {
        if step % 5 == 0 { node.storage.perform(.retry) }
        node.replica.tick(now: now)
      }
      try settle()
    }
  }

  /// Sends a command to the leader and returns its error, or `nil` if it succeeded.
  func send(_ command: Command) throws -> ErrorCode? {
    let leader = try #require(nodes.first { $0.replica.consensus.isLeader })
    requestCount += 1
    let expiry = ClusterTime(leader.replica.clusterTime(now: now).rawValue + 1_000_000)
    let request = Request(.oneShot(OneShotID(high: 0, low: requestCount), expiry: expiry), command)
    let ticket = ClientTicket(connection: 1, correlationID: requestCount)
    lastReply = nil
    let bytes = request.encoded()
    leader.replica.handleRequest(bytes.span, from: ticket, now: now, into: &leader.effects)
    try settle()
    now = now.advanced(by: .milliseconds(1))
    guard let lastReply else { return .timedOut }
    if case .failure(let failure) = lastReply { return failure.code }
    return nil
  }

  func put(_ number: Int) throws -> ErrorCode? {
    let value = [UInt8](repeating: 7, count: Self.valueByteCount)
    return try send(.operation(.put(Put(key: Array("k\(number)".utf8), value: value))))
  }

  func deleteAll() throws -> ErrorCode? { try send(.operation(.deleteRange(DeleteRange(.all)))) }

  private func settle() throws {
    for _ in 0..<10_000 {
      var isIdle = true
      for node in nodes where try step(node) { isIdle = false }
      if isIdle { return }
    }
    throw CancellationError()
  }

  /// Runs one turn and returns whether anything happened.
  private func step(_ node: Node) throws -> Bool {
    let hadJobs = !node.disk.pendingJobIDs.isEmpty
    node.disk.finish()
    let results = try node.storage.takeResults()
    for result in results {
      if case .saved = result { node.savedCount += 1 }
      if case .saveFailed = result { node.failedSaveCount += 1 }
      node.replica.handle(result, now: now)
    }
    var budget = WorkBudget(limit: 1 << 40)
    node.replica.finishTurn(now: now, into: &node.effects)
    node.replica.applyCommitted(now: now, budget: &budget, into: &node.effects)
    let effects = node.effects
    node.effects = ReplicaEffects()
    for request in effects.storageRequests { node.storage.perform(request) }
    for reply in effects.replies where reply.ticket.correlationID == requestCount {
      lastReply = try Reply(decodingAll: [UInt8](effects.replyBytes[reply.range]))
    }
    for envelope in effects.messages {
      let target = nodes[Int(envelope.recipient.rawValue) - 1]
      target.replica.receive(envelope.message, from: node.replica.id, now: now)
    }
    return hadJobs || !results.isEmpty || !effects.isEmpty || node.replica.hasPendingInput(now: now)
  }
}

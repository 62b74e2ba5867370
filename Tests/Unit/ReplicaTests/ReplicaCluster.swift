import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import Testing

/// An in-memory cluster of replicas whose network, disks, and clock are controlled by the test.
struct ReplicaCluster {
  var replicas: [Replica] = []
  var effects: [ReplicaEffects]
  var now = Instant(nanoseconds: 1_000_000_000)
  var replies: [ClientTicket: Reply] = [:]
  var watchEvents: [WatchEvent] = []
  /// Members whose inbound and outbound messages are dropped.
  var isolated: Set<Int> = []
  /// The percentage of Raft messages that are dropped.
  var lossPercentage: UInt64 = 0
  var random: SplitMix64
  /// The durable state from which each member restarts.
  private var storedStates: [InitialState] = []
  /// Whether replies to forwarded requests are dropped.
  var dropsForwardReplies = false
  /// Members that receive heartbeats but no log entries.
  var heartbeatOnlyMembers: Set<Int> = []
  /// Members whose disk writes never complete.
  var stalled: Set<Int> = []
  /// The members that replicate entries but don't apply them.
  var backlogged: Set<Int> = []
  /// Whether saving a snapshot succeeds instead of failing with a disk-full error.
  var savesSnapshots = false
  /// Members that reject the leader's snapshots with a disk-full error.
  var membersRejectingSnapshots: Set<Int> = []
  /// Whether loaded snapshots are added to `delayedLoads` instead of being delivered.
  var delaysLoads = false
  var delayedLoads: [StorageCompletion] = []
  /// Whether saved snapshots are added to `delayedSaves` instead of being reported.
  var delaysSaves = false
  var delayedSaves: [(member: Int, completion: StorageCompletion)] = []
  /// The credential of the requests and queries.
  var credential = Credential.none
  private var savedStates: [SnapshotDescriptor: ReplicatedState] = [:]
  /// The exit message of each member that can't keep applying the log.
  var exitReasons: [Int: String] = [:]
  /// The warnings logged by each member.
  var warnings: [[String]]
  /// The number of failed snapshot saves per member.
  var failedSnapshots: [Int]
  /// The number of snapshot chunks that each member rejected for lack of disk space.
  var rejectedChunks: [Int]
  /// The disks with simulated latency.
  ///
  /// A replica that isn't assigned to one of them persists its writes immediately.
  var disks: [SlowDisk] = []

  /// Creates a cluster.
  ///
  /// Joining members are indexed after the initial voters and start with an empty membership. Pass
  /// a different `seed` to model a different process run.
  init(
    _ voterCount: Int = 3,
    joining: Int = 0,
    seed: UInt64 = 0,
    snapshotByteCount: Int = Replica.defaultSnapshotByteCount,
    states: [Int: ReplicatedState] = [:]
  ) {
    let count = voterCount + joining
    let ids = (1...count).map { NodeID(UInt64($0)) }
    let initialMembership = Membership(voters: Array(ids.prefix(voterCount)))
    failedSnapshots = Array(repeating: 0, count: count)
    rejectedChunks = Array(repeating: 0, count: count)
    warnings = Array(repeating: [], count: count)
    effects = Array(repeating: ReplicaEffects(), count: count)
    random = SplitMix64(seed: seed)
    for id in ids {
      let isInitialVoter = replicas.count < voterCount
      let initialState = InitialState(
        incarnation: isInitialVoter ? .zero : Self.joinerIncarnation,
        metadata: SnapshotMetadata(bootstrap: isInitialVoter ? initialMembership : .none)
      )
      storedStates.append(initialState)
      replicas.append(
        Replica(
          id: id,
          settings: RaftConfiguration(),
          initialState: initialState,
          state: states[Int(id.rawValue) - 1] ?? ReplicatedState(),
          random: SplitMix64(seed: id.rawValue + seed),
          now: now,
          snapshotByteCount: snapshotByteCount
        )
      )
    }
  }

  static let joinerIncarnation = Incarnation(7)

  /// Runs turns, delivers messages, and completes writes until no effects remain.
  mutating func settle() {
    var isIdle = false
    while !isIdle {
      isIdle = true
      for index in replicas.indices where runTurn(index) { isIdle = false }
    }
  }

  /// Runs one turn of a member, performs its effects, and returns whether it needs another.
  @discardableResult
  mutating func runTurn(_ index: Int) -> Bool {
    replicas[index].finishTurn(now: now, into: &effects[index])
    let applies = !backlogged.contains(index)
    if applies { replicas[index].applyAndServe(now: now, into: &effects[index]) }
    let hasEffects = !effects[index].isEmpty
    performEffects(index)
    return hasEffects || applies && replicas[index].hasPendingInput(now: now)
  }

  private mutating func performEffects(_ index: Int) {
    let pending = effects[index]
    effects[index] = ReplicaEffects()
    for reply in pending.replies {
      let bytes = [UInt8](pending.replyBytes[reply.range])
      replies[reply.ticket] = try? Reply(decodingAll: bytes)
    }
    if let ticket = pending.lastWriteTicket, !stalled.contains(index) {
      if let disk = disks.firstIndex(where: { $0.members.contains(index) }) {
        disks[disk].pendingWrites[index] = ticket
      } else {
        replicas[index].handle(.persisted(ticket), now: now)
      }
    }
    for request in pending.storageRequests {
      if let result = complete(request, at: index) { replicas[index].handle(result, now: now) }
    }
    warnings[index] += pending.warnings
    for event in pending.events.watches.events {
      let bytes = [UInt8](pending.events.watches.bytes[event.bytes])
      if case .watch(let event)? = try? Event(decodingAll: bytes) { watchEvents.append(event) }
    }
    exitReasons[index] = pending.exitError?.message ?? exitReasons[index]
    let sender = replicas[index].id
    for envelope in pending.messages {
      let target = Int(envelope.recipient.rawValue) - 1
      guard isolated.isDisjoint(with: [index, target]) else { continue }
      if case .append = envelope.message.body, heartbeatOnlyMembers.contains(target) { continue }
      if random.chance(lossPercentage, in: 100) { continue }
      replicas[target].receive(envelope.message, from: sender, now: now)
    }
    deliver(pending.forwards, from: index)
  }

  private mutating func deliver(_ forwards: [Forward], from index: Int) {
    let sender = replicas[index].id
    for forward in forwards {
      let target = Int(forward.ticket.member.rawValue) - 1
      guard isolated.isDisjoint(with: [index, target]) else { continue }
      let ticket = ForwardTicket(member: sender, correlationID: forward.ticket.correlationID)
      if forward.isReply, dropsForwardReplies { continue }
      if forward.isReply {
        replicas[target].receiveForwardReply(
          forward.bytes.span,
          for: ticket,
          into: &effects[target]
        )
      } else if forward.isAdmin {
        replicas[target].receiveForwardAdmin(
          forward.bytes.span,
          from: ticket,
          now: now,
          into: &effects[target]
        )
      } else {
        replicas[target].receiveForward(
          forward.bytes.span,
          from: ticket,
          now: now,
          into: &effects[target]
        )
      }
    }
  }

  /// Performs a storage request.
  ///
  /// Returns `nil` unless the request is for a snapshot or for old entries.
  private mutating func complete(_ request: StorageRequest, at index: Int) -> StorageCompletion? {
    switch request {
    case .write(let write):
      storedStates[index].apply(write)
      return nil
    case .save(let snapshot) where savesSnapshots:
      let checksum = snapshot.state.stateHash
      let descriptor = SnapshotDescriptor(
        metadata: snapshot.mark,
        byteCount: 64,
        checksum: checksum
      )
      savedStates[descriptor] = snapshot.state
      guard delaysSaves else { return .saved(descriptor) }
      delayedSaves.append((index, .saved(descriptor)))
      return nil
    case .save:
      failedSnapshots[index] += 1
      return .saveFailed(reason: .other("disk full"))
    case .compute(let body): return body()
    // The test disks don't store log entries.
    case .readEntries(let read): return .readEntries(read, found: nil)
    case .read(let read): return .read(read, bytes: [UInt8](repeating: 0, count: read.byteCount))
    case .receive(let chunk):
      let hasSpace = !membersRejectingSnapshots.contains(index)
      if !hasSpace { rejectedChunks[index] += 1 }
      // Prevent an infinite loop if the leader resends without backing off.
      if rejectedChunks[index] > 1000 { isolated.insert(index) }
      return hasSpace ? .received(chunk.snapshot) : .rejected(chunk.snapshot, reason: "disk full")
    case .load(let snapshot) where delaysLoads:
      if let state = savedStates[snapshot] { delayedLoads.append(.loaded(snapshot, state)) }
      return nil
    case .load(let snapshot): return savedStates[snapshot].map { .loaded(snapshot, $0) }
    default: return nil
    }
  }

  mutating func setDiskSpace(_ level: DiskSpaceLevel, at index: Int) {
    replicas[index].handle(.diskSpace(DiskUsage(logSpace: level)), now: now)
  }

  /// Restarts a member from its log, and from `emptyState` unless it has installed a snapshot.
  mutating func restart(_ index: Int, from emptyState: ReplicatedState) {
    let stored = storedStates[index]
    let features = replicas[index].features
    replicas[index] = Replica(
      id: replicas[index].id,
      settings: RaftConfiguration(),
      initialState: stored,
      state: stored.snapshot.flatMap { savedStates[$0] } ?? emptyState,
      random: random.split(),
      now: now
    )
    replicas[index].features = features
    replicas[index].didStart(from: stored.snapshot, appliedByteCount: 0)
    effects[index] = ReplicaEffects()
  }

  /// Restarts a member with an empty disk.
  mutating func wipeAndRestart(_ index: Int) {
    let ids = replicas.map(\.id)
    let metadata = SnapshotMetadata(bootstrap: Membership(voters: ids))
    storedStates[index] = InitialState(metadata: metadata)
    replicas[index] = Replica(
      id: ids[index],
      settings: RaftConfiguration(),
      initialState: storedStates[index],
      state: ReplicatedState(),
      random: SplitMix64(seed: 99),
      now: now
    )
    effects[index] = ReplicaEffects()
  }

  mutating func run(for duration: Duration) {
    let end = now.advanced(by: duration)
    while now < end {
      now = now.advanced(by: .milliseconds(10))
      for disk in disks.indices {
        guard let (member, ticket) = disks[disk].advance(to: now) else { continue }
        replicas[member].handle(.persisted(ticket), now: now)
      }
      for index in replicas.indices { replicas[index].tick(now: now) }
      settle()
    }
  }

  /// Runs the cluster long enough to elect a leader and returns the leader's index.
  mutating func elect() throws -> Int {
    run(for: .seconds(2))
    let leaders = replicas.indices.filter {
      !isolated.contains($0) && replicas[$0].consensus.isEstablished
    }
    #expect(leaders.count == 1)
    return try #require(leaders.first)
  }

  func ticket(at index: Int, _ correlationID: UInt64) -> ClientTicket {
    ClientTicket(connection: UInt64(index), correlationID: correlationID, credential: credential)
  }

  mutating func request(_ bytes: [UInt8], at index: Int, _ correlationID: UInt64) -> ClientTicket {
    let ticket = ticket(at: index, correlationID)
    replicas[index].handleRequest(bytes.span, from: ticket, now: now, into: &effects[index])
    return ticket
  }

  mutating func query(
    _ key: String,
    _ level: ReadLevel,
    at index: Int,
    _ correlationID: UInt64
  ) -> ClientTicket {
    let ticket = ticket(at: index, correlationID)
    var bytes = [level.rawValue]
    Query.get(Get(key: Array(key.utf8))).encode(into: &bytes)
    replicas[index].handleQuery(bytes.span, from: ticket, now: now, into: &effects[index])
    return ticket
  }
}

extension ReplicaCluster {
  /// Returns an encoded one-shot put, which the cluster deduplicates by `requestID`.
  static func put(_ key: String, _ value: String, requestID: UInt64) -> [UInt8] {
    let put = Put(key: Array(key.utf8), value: Array(value.utf8))
    let id = OneShotID(high: 1, low: requestID)
    let expiry = ClusterTime(30_000_000_000)
    return Request(.oneShot(id, expiry: expiry), .operation(.put(put))).encoded()
  }

  /// Sends a command that has no earlier attempt, and returns its reply after 100 ms, if any.
  @discardableResult
  mutating func perform(_ command: Command, at index: Int) -> Reply? {
    let expiry = ClusterTime(replicas[index].clusterTime(now: now).rawValue + 10_000_000_000)
    let identity = RequestIdentity.oneShot(OneShotID(high: 3, low: now.nanoseconds), expiry: expiry)
    let ticket = request(Request(identity, command).encoded(), at: index, now.nanoseconds)
    run(for: .milliseconds(100))
    return replies[ticket]
  }

  @discardableResult
  mutating func write(_ key: String, byteCount: Int, at index: Int) -> Reply? {
    let put = Put(key: Array(key.utf8), value: [UInt8](repeating: 1, count: byteCount))
    return perform(.operation(.put(put)), at: index)
  }

  mutating func boundedRead(
    _ key: String,
    _ bound: ReadBound,
    at index: Int,
    _ correlationID: UInt64
  ) -> ClientTicket {
    let ticket = ticket(at: index, correlationID)
    var bytes = [ReadLevel.bounded.rawValue]
    bound.encode(into: &bytes)
    Query.get(Get(key: Array(key.utf8))).encode(into: &bytes)
    replicas[index].handleQuery(bytes.span, from: ticket, now: now, into: &effects[index])
    return ticket
  }
}

/// A simulated disk that performs one write at a time for the replicas that share it.
struct SlowDisk {
  var members: [Int]
  /// The duration of each write, or `nil` if writes never complete.
  var latency: Duration?
  /// The latest pending write of each replica.
  ///
  /// Completing a write also completes that replica's earlier writes.
  var pendingWrites: [Int: WriteTicket] = [:]
  private var current: (member: Int, ticket: WriteTicket, startedAt: Instant)?

  init(of members: [Int], latency: Duration?) {
    self.members = members
    self.latency = latency
  }

  /// Returns the write that completed by `now`, if any, and starts the next write.
  ///
  /// The replicas take turns in round-robin order.
  mutating func advance(to now: Instant) -> (member: Int, ticket: WriteTicket)? {
    var completed: (member: Int, ticket: WriteTicket)?
    if let current, let latency, now >= current.startedAt.advanced(by: latency) {
      completed = (current.member, current.ticket)
      self.current = nil
      members = members.filter { $0 != current.member } + [current.member]
    }
    if current == nil, let next = members.first(where: { pendingWrites[$0] != nil }),
      let ticket = pendingWrites.removeValue(forKey: next)
    {
      current = (next, ticket, now)
    }
    return completed
  }
}

extension Reply {
  /// The error code, or `nil` if the request succeeded.
  var code: ErrorCode? { if case .failure(let failure) = self { failure.code } else { nil } }
}

extension InitialState {
  fileprivate mutating func apply(_ write: Write) {
    if let restart = write.restart {
      snapshot = restart
      metadata = restart.metadata
      entries = []
    }
    if let index = write.truncateFrom { entries.removeAll { $0.index >= index } }
    entries += write.entries
    hardState = write.hardState ?? hardState
  }
}

extension ReplicaEffects {
  var lastWriteTicket: WriteTicket? {
    for case .write(let write) in storageRequests.reversed() { return write.ticket }
    return nil
  }
}

import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import Testing

/// A few replicas whose messages and writes the test moves by hand.
struct Trio {
  var replicas: [Replica] = []
  var effects: [ReplicaEffects]
  var now = Instant(nanoseconds: 1_000_000_000)
  var replies: [ClientTicket: Reply] = [:]
  /// Members whose messages are lost, both ways.
  var isolated: Set<Int> = []
  /// Whether the leader's answers to what was handed on are lost.
  var losesForwardReplies = false
  /// Members whom entries do not reach, though they hear heartbeats.
  var starved: Set<Int> = []
  /// Members whose disks finish no write.
  var stalled: Set<Int> = []
  /// Whether members write snapshots; else their disks have no room for them.
  var savesSnapshots = false
  /// Members whose disks have no room for a leader's snapshot.
  var lacksRoomForSnapshots: Set<Int> = []
  private var savedStates: [SnapshotDescriptor: ReplicatedState] = [:]
  /// Why each had to end because its program was too old.
  var outdated: [Int: String] = [:]
  /// What each had to say to its operator.
  var warnings: [[String]]
  /// How many snapshots each was asked to write, and could not.
  var failedSnapshots: [Int]
  /// How many parts of a leader's snapshot each was sent, and had no room for.
  var refusedParts: [Int]
  /// What writes go to while they take time; a replica that uses none of these has a disk that takes none.
  var disks: [SlowDisk] = []

  /// `start` tells the dice of one start from those of another; those who join come behind the others and know nobody.
  init(
    _ founderCount: Int = 3,
    joining: Int = 0,
    start: UInt64 = 0,
    snapshotByteCount: Int = Replica.defaultSnapshotByteCount,
    states: [Int: ReplicatedState] = [:]
  ) {
    let count = founderCount + joining
    let ids = (1...count).map { NodeID(UInt64($0)) }
    let founders = Membership(voters: Array(ids.prefix(founderCount)))
    failedSnapshots = Array(repeating: 0, count: count)
    refusedParts = Array(repeating: 0, count: count)
    warnings = Array(repeating: [], count: count)
    effects = Array(repeating: ReplicaEffects(), count: count)
    for id in ids {
      let isFounder = replicas.count < founderCount
      replicas.append(
        Replica(
          id: id,
          settings: RaftConfiguration(),
          restored: InitialState(
            incarnation: isFounder ? .zero : Self.joined,
            mark: SnapshotMetadata(bootstrap: isFounder ? founders : .none)
          ),
          state: states[Int(id.rawValue) - 1] ?? ReplicatedState(),
          random: SplitMix64(seed: id.rawValue + start),
          now: now,
          snapshotByteCount: snapshotByteCount
        )
      )
    }
  }

  /// The incarnation of those who join.
  static let joined = Incarnation(7)

  /// Finishes turns, moves messages and makes writes durable until nothing is left to do.
  mutating func settle() {
    var isQuiet = false
    while !isQuiet {
      isQuiet = true
      for index in replicas.indices {
        replicas[index].finishTurn(now: now, into: &effects[index])
        replicas[index].applyCommitted(now: now, into: &effects[index])
        if !effects[index].isEmpty { isQuiet = false }
        perform(index)
      }
    }
  }

  private mutating func perform(_ index: Int) {
    let asked = effects[index]
    effects[index] = ReplicaEffects()
    for reply in asked.replies {
      let bytes = [UInt8](asked.replyBytes[reply.range])
      replies[reply.ticket] = try? Reply(decodingAll: bytes)
    }
    if let ticket = asked.lastWriteTicket, !stalled.contains(index) {
      if let disk = disks.firstIndex(where: { $0.users.contains(index) }) {
        disks[disk].waiting[index] = ticket
      } else {
        replicas[index].handle(.persisted(ticket), now: now)
      }
    }
    for request in asked.storageRequests {
      if let result = complete(request, at: index) { replicas[index].handle(result, now: now) }
    }
    warnings[index] += asked.warnings
    outdated[index] = asked.outdated ?? outdated[index]
    let own = replicas[index].id
    for envelope in asked.messages {
      let target = Int(envelope.recipient.rawValue) - 1
      guard isolated.isDisjoint(with: [index, target]) else { continue }
      if case .append = envelope.message.body, starved.contains(target) { continue }
      replicas[target].receive(envelope.message, from: own, now: now)
    }
    for forward in asked.forwards {
      let target = Int(forward.ticket.member.rawValue) - 1
      guard isolated.isDisjoint(with: [index, target]) else { continue }
      let ticket = ForwardTicket(member: own, correlationID: forward.ticket.correlationID)
      if forward.isReply, losesForwardReplies { continue }
      if forward.isReply {
        replicas[target].receiveForwardReply(
          forward.bytes.span,
          for: ticket,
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

  /// Performs a request for a snapshot or for old entries.
  ///
  /// Returns `nil` for any other request.
  private mutating func complete(_ request: StorageRequest, at index: Int) -> StorageCompletion? {
    switch request {
    case .save(let snapshot) where savesSnapshots:
      let checksum = snapshot.state.stateHash
      let saved = SnapshotDescriptor(mark: snapshot.mark, byteCount: 64, checksum: checksum)
      savedStates[saved] = snapshot.state
      return .saved(saved, isWhole: true)
    case .save:
      failedSnapshots[index] += 1
      return .saveFailed(reason: "disk full")
    // These disks keep no log.
    case .readEntries(let read): return .readEntries(read, found: nil)
    case .read(let read): return .read(read, bytes: [UInt8](repeating: 0, count: read.byteCount))
    case .receive(let chunk):
      let hasRoom = !lacksRoomForSnapshots.contains(index)
      if !hasRoom { refusedParts[index] += 1 }
      // Whoever sends without a pause would keep the test busy for ever.
      if refusedParts[index] > 1000 { isolated.insert(index) }
      return hasRoom ? .received(chunk.snapshot) : .rejected(chunk.snapshot, reason: "disk full")
    case .load(let snapshot): return savedStates[snapshot].map { .loaded(snapshot, $0) }
    default: return nil
    }
  }

  /// Starts a member again that has lost all that it had.
  mutating func startAnew(_ index: Int) {
    let ids = replicas.map(\.id)
    replicas[index] = Replica(
      id: ids[index],
      settings: RaftConfiguration(),
      restored: InitialState(mark: SnapshotMetadata(bootstrap: Membership(voters: ids))),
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
        guard let (user, ticket) = disks[disk].work(until: now) else { continue }
        replicas[user].handle(.persisted(ticket), now: now)
      }
      for index in replicas.indices { replicas[index].tick(now: now) }
      settle()
    }
  }

  /// The place of the one replica that leads.
  mutating func elect() throws -> Int {
    run(for: .seconds(2))
    let leaders = replicas.indices.filter {
      !isolated.contains($0) && replicas[$0].consensus.isEstablished
    }
    #expect(leaders.count == 1)
    return try #require(leaders.first)
  }

  mutating func request(_ bytes: [UInt8], at index: Int, _ correlation: UInt64) -> ClientTicket {
    let ticket = ClientTicket(connection: UInt64(index), correlationID: correlation)
    replicas[index].request(bytes.span, from: ticket, now: now, into: &effects[index])
    return ticket
  }

  mutating func query(
    _ key: String,
    _ level: ReadLevel,
    at index: Int,
    _ correlation: UInt64
  ) -> ClientTicket {
    let ticket = ClientTicket(connection: UInt64(index), correlationID: correlation)
    var bytes = [level.rawValue]
    Query.get(Get(key: Array(key.utf8))).encode(into: &bytes)
    replicas[index].query(bytes.span, from: ticket, now: now, into: &effects[index])
    return ticket
  }
}

extension Trio {
  /// A put as a one-shot client asks for it; the same number is the same request.
  static func put(_ key: String, _ value: String, number: UInt64) -> [UInt8] {
    let put = Put(key: Array(key.utf8), value: Array(value.utf8))
    let id = OneShotID(high: 1, low: number)
    let expiry = ClusterTime(30_000_000_000)
    return Request(.oneShot(id, expiry: expiry), .operation(.put(put))).encoded()
  }

  mutating func observe(
    _ key: String,
    _ bound: ReadBound,
    at index: Int,
    _ correlation: UInt64
  ) -> ClientTicket {
    let ticket = ClientTicket(connection: UInt64(index), correlationID: correlation)
    var bytes = [ReadLevel.bounded.rawValue]
    bound.encode(into: &bytes)
    Query.get(Get(key: Array(key.utf8))).encode(into: &bytes)
    replicas[index].query(bytes.span, from: ticket, now: now, into: &effects[index])
    return ticket
  }
}

/// A disk that makes one write after the other for the replicas that use it.
struct SlowDisk {
  var users: [Int]
  /// How long a write takes; nil: none ends.
  var latency: Duration?
  /// The newest write of each replica: all that waits for the disk goes there together.
  var waiting: [Int: WriteTicket] = [:]
  private var current: (user: Int, ticket: WriteTicket, startedAt: Instant)?

  init(of users: [Int], latency: Duration?) {
    self.users = users
    self.latency = latency
  }

  /// The write that has ended, if one has; the next begins with the replica that waits after its user.
  mutating func work(until now: Instant) -> (user: Int, ticket: WriteTicket)? {
    var done: (user: Int, ticket: WriteTicket)?
    if let current, let latency, now >= current.startedAt.advanced(by: latency) {
      done = (current.user, current.ticket)
      self.current = nil
      users = users.filter { $0 != current.user } + [current.user]
    }
    if current == nil, let next = users.first(where: { waiting[$0] != nil }),
      let ticket = waiting.removeValue(forKey: next)
    {
      current = (next, ticket, now)
    }
    return done
  }
}

extension ReplicaEffects {
  var lastWriteTicket: WriteTicket? {
    for case .write(let write) in storageRequests.reversed() { return write.ticket }
    return nil
  }
}

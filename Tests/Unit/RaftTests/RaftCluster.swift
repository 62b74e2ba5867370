import RoostBase
import RoostRaft

/// An in-memory Raft cluster with simulated disks and network, driven by a script or a random
/// schedule.
///
/// It performs each node's effects and checks them against the global state, storing the first
/// safety violation in ``violation``.
struct RaftCluster {
  private let start = Instant(nanoseconds: 1_000_000_000)
  var now = Instant(nanoseconds: 1_000_000_000)
  var nodes: [Node] = []
  var inFlightPackets: [Packet] = []
  var settings: RaftConfiguration
  var random: SplitMix64
  var checker = SafetyChecker()
  var violation: String?
  /// Event counts, used to detect schedules that never exercise a rare path.
  var coverage = Coverage()
  /// Whether to randomly batch writes, as the driver does while another write is in flight.
  var batchesWrites = false
  /// Whether nodes save a snapshot when the Raft core requests one.
  var savesSnapshotsOnRequest = false
  /// Whether log reads from disk fail at random.
  var injectsReadFailures = false
  /// The recorded trace lines, or `nil` if tracing is disabled.
  var trace: [String]?
  #if INJECTED_BUGS
  var bug: ConsensusBug?
  #endif

  struct Packet: Hashable {
    let sender: NodeID
    let recipient: NodeID
    let message: Message
  }

  /// A node's durable state.
  struct Disk {
    var incarnation: Incarnation
    var hardState = HardState()
    var metadata: SnapshotMetadata
    var entries: [LogEntry] = []
    var snapshot: SnapshotDescriptor?
    var lastPositionBeforeCorruption = LogPosition.start
    var canReadLog = true

    init(incarnation: Incarnation, metadata: SnapshotMetadata) {
      self.incarnation = incarnation
      self.metadata = metadata
    }

    mutating func perform(_ write: Write) {
      perform(write, entryCount: write.entries.count)
      if let hardState = write.hardState { self.hardState = hardState }
    }

    /// Applies a torn write, keeping only its first `entryCount` entries and not its hard state.
    mutating func perform(_ write: Write, entryCount: Int) {
      if let restart = write.restart {
        metadata = restart.metadata
        snapshot = restart
        entries = []
      }
      if let first = write.truncateFrom { entries.removeAll { $0.index >= first } }
      entries += write.entries.prefix(entryCount)
    }

    /// Returns the position of the entry or snapshot boundary at `index`, if the disk has one.
    func position(at index: LogIndex) -> LogPosition? {
      if index == metadata.index { return metadata.position }
      return entries.first { $0.index == index }?.position
    }

    /// Returns the requested entries up to the byte limit, or `nil` if they are unavailable.
    func readEntries(_ read: EntryRead) -> EntryReadResult? {
      guard canReadLog, let previous = position(at: LogIndex(read.first.rawValue - 1)) else {
        return nil
      }
      var batch: [LogEntry] = []
      var byteCount = 0
      for entry in entries where entry.index >= read.first && entry.index <= read.last {
        guard batch.isEmpty || byteCount + entry.byteCount <= read.byteLimit else { break }
        batch.append(entry)
        byteCount += entry.byteCount
      }
      return batch.first?.index == read.first ? EntryReadResult(after: previous, batch) : nil
    }

    var initialState: InitialState {
      InitialState(
        incarnation: incarnation,
        hardState: hardState,
        metadata: metadata,
        entries: entries,
        snapshot: snapshot,
        lastPositionBeforeCorruption: lastPositionBeforeCorruption
      )
    }
  }

  /// A node's local clock, which has its own offset and drift.
  struct Clock {
    var offset: UInt64 = 0
    /// The drift relative to global time, in parts per thousand.
    var driftPermille: Int64 = 0

    func localTime(at time: Instant) -> Instant {
      guard driftPermille != 0 else { return time.advanced(byNanoseconds: offset) }
      let rate = UInt64(1000 + driftPermille)
      return Instant(nanoseconds: offset + time.nanoseconds / 1000 * rate)
    }

    /// Returns the earliest global time at which this clock has reached `localTime`.
    func globalTime(at localTime: Instant) -> Instant {
      let elapsed = localTime.nanoseconds > offset ? localTime.nanoseconds - offset : 0
      guard driftPermille != 0 else { return Instant(nanoseconds: elapsed) }
      let rate = UInt64(1000 + driftPermille)
      return Instant(nanoseconds: (elapsed / rate + 1) * 1000)
    }
  }

  struct Node {
    let id: NodeID
    var clock = Clock()
    var core: Consensus?
    var disk: Disk
    /// Holds the unsubmitted write, which later turns can extend.
    var effects = Effects()
    /// The writes submitted to the disk but not yet completed.
    var writes: [Write] = []
    var applied: LogIndex
    var partialSnapshotBytes: [UInt8] = []

    var isWriting: Bool { core != nil && !(writes.isEmpty && effects.write.isEmpty) }

    /// Submits the accumulated write to the disk.
    mutating func submit() {
      if !effects.write.isEmpty { writes.append(effects.write) }
      effects.removeAll()
    }
  }

  init(settings: RaftConfiguration = RaftConfiguration(), seed: UInt64 = 1) {
    self.settings = settings
    random = SplitMix64(seed: seed)
  }

  /// Creates and starts a cluster of voters numbered 1 through `count`.
  init(voters count: UInt64, settings: RaftConfiguration = RaftConfiguration(), seed: UInt64 = 1) {
    self.init(settings: settings, seed: seed)
    let membership = Membership(voters: (1...count).map { NodeID($0) })
    for id in 1...count { add(NodeID(id), SnapshotMetadata(bootstrap: membership)) }
  }

  mutating func add(
    _ id: NodeID,
    _ metadata: SnapshotMetadata,
    incarnation: Incarnation = .zero,
    clock: Clock? = nil
  ) {
    let disk = Disk(incarnation: incarnation, metadata: metadata)
    let clock = clock ?? slot(id).map { nodes[$0].clock } ?? Clock()
    nodes.removeAll { $0.id == id }
    nodes.append(Node(id: id, clock: clock, disk: disk, applied: metadata.index))
    nodes.sort { $0.id < $1.id }
    restart(id)
  }

  func slot(_ id: NodeID) -> Int? { nodes.firstIndex { $0.id == id } }

  subscript(id: UInt64) -> Consensus {
    guard let slot = slot(NodeID(id)), let core = nodes[slot].core else {
      preconditionFailure("node \(id) is not running")
    }
    return core
  }

  #if INJECTED_BUGS
  /// Injects a bug into every node.
  mutating func inject(_ bug: ConsensusBug) {
    self.bug = bug
    for slot in nodes.indices { nodes[slot].core = nodes[slot].core?.injecting(bug) }
  }
  #endif

  // MARK: Inputs

  /// Runs `input` on a node and performs the resulting effects, or returns `nil` if it's down.
  @discardableResult
  mutating func withNode<Result>(
    _ id: NodeID,
    _ input: (inout Consensus, inout Effects) -> Result
  ) -> Result? {
    guard let slot = slot(id), nodes[slot].core != nil else { return nil }
    // Move the core out of the array to avoid a copy on write.
    guard var core = nodes[slot].core.take() else { return nil }
    let result = input(&core, &nodes[slot].effects)
    nodes[slot].core = core
    let effects = nodes[slot].effects
    nodes[slot].effects.removeAllExceptWrite()
    if !(batchesWrites && random.chance(2, in: 3)) { nodes[slot].submit() }
    perform(effects, of: slot)
    return result
  }

  mutating func tick(_ id: NodeID) {
    let now = now(of: id)
    withNode(id) { $0.tick(now: now, into: &$1) }
  }

  mutating func expireTimer(_ id: NodeID) {
    let now = now(of: id)
    withNode(id) { $0.expireTimer(now: now, into: &$1) }
  }

  @discardableResult
  mutating func propose(_ id: NodeID, _ payload: String) -> LogPosition? {
    let now = now(of: id)
    return withNode(id) { core, effects in
      try? core.propose([UInt8](payload.utf8), now: now, into: &effects)
    }.flatMap { $0 }
  }

  mutating func deliver(_ packet: Packet) {
    let now = now(of: packet.recipient)
    withNode(packet.recipient) { $0.step(packet.message, from: packet.sender, now: now, into: &$1) }
  }

  /// Completes the node's oldest pending write.
  mutating func sync(_ id: NodeID) {
    guard let slot = slot(id), nodes[slot].isWriting else { return }
    if nodes[slot].writes.isEmpty { nodes[slot].submit() }
    let write = nodes[slot].writes.removeFirst()
    nodes[slot].disk.perform(write)
    let now = now(of: id)
    withNode(id) { $0.didPersist(through: write.ticket, now: now, into: &$1) }
  }

  /// How much of a node's unsynced data survives a crash.
  enum SurvivingWrites {
    case nothing, randomPrefix
  }

  /// Crashes a node, which loses any partially received snapshot.
  mutating func crash(_ id: NodeID, keeping survivingWrites: SurvivingWrites = .randomPrefix) {
    guard let slot = slot(id), nodes[slot].core != nil else { return }
    nodes[slot].core = nil
    if survivingWrites == .randomPrefix { persistRandomPrefix(of: nodes[slot].writes, on: slot) }
    nodes[slot].partialSnapshotBytes = []
    nodes[slot].writes = []
    nodes[slot].effects = Effects()
    checker.discardReads(of: id)
  }

  /// Persists a random prefix of `writes`, possibly tearing the next one.
  private mutating func persistRandomPrefix(of writes: [Write], on slot: Int) {
    for write in writes {
      guard random.chance(1, in: 2) else {
        let count = random.below(UInt64(write.entries.count) + 1)
        if random.chance(1, in: 2) { nodes[slot].disk.perform(write, entryCount: Int(count)) }
        return
      }
      nodes[slot].disk.perform(write)
    }
  }

  mutating func restart(_ id: NodeID) {
    guard let slot = slot(id), nodes[slot].core == nil else { return }
    var core = Consensus(
      id: id,
      settings: settings,
      initialState: nodes[slot].disk.initialState,
      random: random.split(),
      now: now(of: id)
    )
    #if INJECTED_BUGS
    if let bug { core = core.injecting(bug) }
    #endif
    nodes[slot].applied = nodes[slot].disk.metadata.index
    nodes[slot].core = core
  }

  // MARK: Effects

  private mutating func perform(_ effects: Effects, of slot: Int) {
    let id = nodes[slot].id
    for envelope in effects.messages {
      inFlightPackets.append(
        Packet(sender: id, recipient: envelope.recipient, message: envelope.message)
      )
    }
    if let snapshot = effects.snapshotToLoad { nodes[slot].applied = snapshot.metadata.index }
    guard let core = nodes[slot].core else { return }
    trace?.append(contentsOf: TraceFormatter.lines(effects, of: core))
    coverage.record(core, effects)
    // Assume the worst case, in which the node with the fastest clock was always the leader.
    let elapsed = now.nanoseconds(since: start) / 1000 * 1006
    if let newViolation = checker.check(core, effects, disk: nodes[slot].disk, elapsed: elapsed) {
      violation = violation ?? newViolation
    }
    nodes[slot].applied = max(nodes[slot].applied, core.commitIndex)
    performSnapshots(effects, of: slot)
  }

  private mutating func performSnapshots(_ effects: Effects, of slot: Int) {
    let id = nodes[slot].id
    let now = now(of: id)
    for read in effects.entryReads {
      let shouldFail = injectsReadFailures && random.chance(1, in: 4)
      let batch = shouldFail ? nil : nodes[slot].disk.readEntries(read)
      withNode(id) { $0.didReadEntries(read, result: batch, now: now, into: &$1) }
    }
    for read in effects.snapshotReads {
      let bytes = Self.bytes(of: read.snapshot)
      let isAvailable = nodes[slot].disk.snapshot == read.snapshot
      let start = Int(read.offset)
      let chunkBytes = Array(bytes[start..<(start + read.byteCount)])
      withNode(id) {
        $0.didReadSnapshot(read, bytes: isAvailable ? chunkBytes : nil, now: now, into: &$1)
      }
    }
    for chunk in effects.snapshotChunks {
      if chunk.offset == 0 { nodes[slot].partialSnapshotBytes = [] }
      nodes[slot].partialSnapshotBytes += chunk.bytes
    }
    if effects.needsSnapshot, savesSnapshotsOnRequest { saveSnapshot(id) }
    if let snapshot = effects.snapshotToCheck {
      let isValid = nodes[slot].partialSnapshotBytes == Self.bytes(of: snapshot)
      nodes[slot].partialSnapshotBytes = []
      withNode(id) { $0.didReceiveSnapshot(snapshot, isValid: isValid, now: now, into: &$1) }
    }
  }

  /// Saves a snapshot at the commit index and compacts the log, keeping the last `retainedCount`
  /// entries that the snapshot covers.
  mutating func saveSnapshot(_ id: NodeID, keeping retainedCount: UInt64 = 0) {
    guard let slot = slot(id), let core = nodes[slot].core, core.durableIndex >= core.commitIndex,
      !nodes[slot].isWriting, core.commitIndex > core.snapshot?.metadata.index ?? .zero,
      let metadata = core.snapshotMetadata(at: core.commitIndex)
    else { return }
    let descriptor = SnapshotDescriptor(
      metadata: metadata,
      byteCount: 20,
      checksum: metadata.index.rawValue
    )
    nodes[slot].disk.metadata = metadata
    nodes[slot].disk.snapshot = descriptor
    let compactIndex = LogIndex(
      metadata.index.rawValue - min(retainedCount, metadata.index.rawValue)
    )
    withNode(id) { core, _ in
      core.didSaveSnapshot(descriptor)
      core.compact(through: compactIndex)
    }
    nodes[slot].disk.entries.removeAll { $0.index <= compactIndex }
  }

  private static func bytes(of snapshot: SnapshotDescriptor) -> [UInt8] {
    (0..<snapshot.byteCount).map {
      UInt8(truncatingIfNeeded: $0 &+ snapshot.metadata.index.rawValue)
    }
  }

  // MARK: Running

  /// Delivers messages and completes writes until the cluster is idle.
  ///
  /// Drops the packets for which `isLost` returns `true`.
  mutating func settle(dropping isLost: (Packet) -> Bool = { _ in false }) {
    var budget = 20_000
    while budget > 0 {
      budget -= 1
      if !inFlightPackets.isEmpty {
        let packet = inFlightPackets.removeFirst()
        if !isLost(packet) { deliver(packet) }
      } else if let busyNode = nodes.first(where: \.isWriting) {
        sync(busyNode.id)
      } else {
        return
      }
    }
    violation = violation ?? "cluster did not become idle"
  }

  /// Runs the cluster for `duration` with no network or disk latency.
  mutating func run(for duration: Duration, dropping isLost: (Packet) -> Bool = { _ in false }) {
    let end = now.advanced(by: duration)
    settle(dropping: isLost)
    while true {
      let deadlines = nodes.compactMap { node in
        node.core.map { node.clock.globalTime(at: $0.nextDeadline) }
      }
      guard let next = deadlines.min(), next <= end else { break }
      now = max(now, next)
      for id in nodes.map(\.id) where isDue(id) { tick(id) }
      settle(dropping: isLost)
    }
    now = end
  }

  /// Returns whether the node's local clock has reached its next deadline.
  func isDue(_ id: NodeID) -> Bool {
    guard let slot = slot(id), let core = nodes[slot].core else { return false }
    return core.nextDeadline <= now(of: id)
  }

  /// Returns the current time on the node's local clock.
  func now(of id: NodeID) -> Instant {
    slot(id).map { nodes[$0].clock.localTime(at: now) } ?? now
  }

  var leaders: [NodeID] { nodes.compactMap { $0.core?.isLeader == true ? $0.id : nil } }

  /// The leader with the highest term.
  var leader: NodeID? {
    nodes.compactMap(\.core).filter(\.isLeader).max { $0.term < $1.term }?.id
  }
}

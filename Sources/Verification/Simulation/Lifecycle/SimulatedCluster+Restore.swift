import RoostBase
import RoostClientCore
import RoostEtcdSnapshot
import RoostJournal
import RoostRaft
import RoostReplica
import RoostRestore
import RoostServer
import RoostStorage
import RoostStore
import RoostWire

/// A backup file or a surviving member's disk, captured while clients were running.
struct RestoreInput {
  enum Data {
    case backup([UInt8])
    case survivor(node: Int, SimulatedDisk)
  }

  let data: Data
  /// A copy of the checker from just before the data was captured.
  ///
  /// Replaying the log from this copy to the data's last entry gives the state to expect.
  let checkpoint: ClusterChecker
  /// The index of the last entry that the restored state must include.
  let minIndex: LogIndex
}

/// Captured data, along with the checker of its cluster at the end of that cluster's run.
typealias RestorePoint = (input: RestoreInput, checker: ClusterChecker)

/// The starting point of a cluster that was restored from another one.
struct ClusterOrigin {
  let id: ClusterID
  let formerIdentity: ClusterIdentity
  let startTime: UInt64
  /// The wall clock of the host that restores the data, in microseconds since 1970.
  let wallClock: UInt64
  /// The backup that the founder restores, or the recovered disk; all other disks are empty.
  let data: RestoreInput.Data
  let isUpgraded: Bool
  let checker: ClusterChecker
  /// The data that was captured from all earlier clusters.
  var restorePoints: [RestorePoint] = []
  /// The clients of the previous cluster that keep running.
  var clients: [SimulatedClient] = []

  /// Returns the recovered disk if it belongs to `node`.
  func disk(of node: Int) -> SimulatedDisk? {
    if case .survivor(node, let disk) = data { disk } else { nil }
  }
}

/// Backup, restore, and quorum recovery.
///
/// The old cluster keeps running after the capture, so it issues revisions and fencing tokens that
/// the restored data doesn't include. The new cluster starts when the old one's run has ended,
/// and most of the old one's native clients carry on with their sessions, leases, and watches.
extension SimulatedCluster {
  private static let heldLock = Acquire.Target(Array("operator".utf8))

  /// The file from which this cluster is restored, or an empty array if there is none.
  var backupFile: [UInt8] { if case .backup(let bytes)? = origin?.data { bytes } else { [] } }

  // MARK: Capture

  func captureRestoreInput(from source: LifecyclePlan.RestoreSource) -> RestoreInput? {
    let client = OperatorClient(of: self, sessionTTL: .seconds(2))
    // Supplement the workload, so that every restore has each kind of expiring state.
    let ttl = operatorRandom.draw(from: 1000...4000)
    client.put("ttl", byteCount: 200, options: WriteOptions(lifetime: .milliseconds(ttl)))
    if case .leaseGranted(let lease, _)? = client.execute(.grantLease(ttl: ttl)) {
      client.put("leased", options: WriteOptions(lifetime: .lease(lease)))
    }
    _ = client.execute(.acquire(Acquire([Self.heldLock], wait: 0)))
    let survivor = randomNode()
    // Quorum recovery replays a log without a snapshot under the default limits. Only a simulated
    // cluster can have other limits, which would produce a different state.
    let hasSnapshot = (try? survivor.disk.list())?.contains { $0.hasSuffix(".snapshot") } == true
    guard source == .survivor, hasSnapshot || plan.stateLimits == StateLimits() else {
      return takeBackup(with: client)
    }
    return copyDisk(of: survivor)
  }

  /// Downloads a backup, starting over if the node that serves it fails.
  private func takeBackup(with client: OperatorClient) -> RestoreInput? {
    let deletedValue = writeAndDeleteValue(with: client)
    let checkpoint = checker
    let deadline = now + OperatorClient.retryTimeout
    var shouldCrash = operatorRandom.chance(1, in: 4)
    while report.passed, now < deadline {
      defer { shouldCrash = false }
      guard let bytes = downloadBackup(from: randomNode(), with: client, crashing: shouldCrash)
      else {
        hit(.backupInterrupted)
        run(for: 300 * SimulationPlan.millisecond)
        continue
      }
      if let deletedValue,
        bytes.indices.contains(where: { bytes[$0...].starts(with: deletedValue) })
      {
        reportViolation("backup", "the backup contains a deleted value")
      }
      return RestoreInput(
        data: .backup(bytes),
        checkpoint: checkpoint,
        minIndex: checkpoint.commitIndex
      )
    }
    if report.passed { reportViolation("backup", "no node of a healthy cluster served a backup") }
    return nil
  }

  /// Puts a value into the history and a stored reply, and returns it if it was deleted.
  private func writeAndDeleteValue(with client: OperatorClient) -> [UInt8]? {
    let key = Array("\(OperatorClient.keyPrefix)gone".utf8)
    let value = Array("a secret".utf8)
    _ = client.execute(.operation(.put(Put(key: key, value: value))))
    let delete = Delete(key: key, options: WriteOptions(wantsPrevious: true))
    guard case .deleted? = client.execute(.operation(.delete(delete))) else { return nil }
    return value
  }

  private func downloadBackup(
    from node: SimulatedNode,
    with client: OperatorClient,
    crashing shouldCrash: Bool
  ) -> [UInt8]? {
    func send(_ request: BackupRequest) -> BackupReply? {
      client.call(.backup(endpoint: node.index, request)).flatMap {
        try? BackupReply(decodingAll: $0)
      }
    }
    guard case .started(let start)? = send(.begin) else { return nil }
    if shouldCrash { restart(node) }
    var file: [UInt8] = []
    while case .part(_, let isLast, let bytes)? = send(
      .part(of: start.id, from: UInt64(file.count))
    ) {
      file += bytes
      guard isLast else { continue }
      _ = send(.end(start.id))
      return file
    }
    return nil
  }

  /// Copies a node's disk as a power failure would leave it.
  ///
  /// The node is sometimes isolated first, so that it lags or has uncommitted entries.
  private func copyDisk(of node: SimulatedNode) -> RestoreInput? {
    let checkpoint = checker
    let minIndex = checkpoint.commitIndex
    let isSynced = wait(for: "node \(node.id) to sync entry \(minIndex)") {
      node.durability.durableEnd.index >= minIndex
        && node.process?.withReplica { $0.applied >= minIndex } == true
    }
    guard isSynced else { return nil }
    let unreachableNodes = operatorRandom.chance(1, in: 2) ? Array(nodes.indices) : []
    network.partition([node.index], from: unreachableNodes, by: 1)
    run(for: operatorRandom.below(500 * SimulationPlan.millisecond))
    network.partition([node.index], from: unreachableNodes, by: -1)
    let disk = node.disk.copy()
    disk.crash()
    let applied = node.process?.withReplica { $0.applied } ?? minIndex
    return RestoreInput(
      data: .survivor(node: node.index, disk),
      checkpoint: checkpoint,
      minIndex: min(applied, node.durability.durableEnd.index)
    )
  }

  // MARK: Restore

  /// Performs the plan's next restore, runs the new cluster, and adds its results to the report.
  ///
  /// `inputs` holds the data that was captured from this cluster.
  func restore(adding inputs: [RestoreInput]) {
    let points = (origin?.restorePoints ?? []) + inputs.map { (input: $0, checker: checker) }
    let point = inputs.isEmpty ? operatorRandom.choose(from: points) : points[points.count - 1]
    guard var origin = makeOrigin(from: point) else { return }
    origin.restorePoints = points
    origin.clients = clients.filter { _ in operatorRandom.chance(3, in: 4) }
    if inputs.isEmpty { hit(.earlierBackupRestored) }
    let source: LifecyclePlan.RestoreSource =
      if case .backup = point.input.data { .backup } else { .survivor }
    hit(source == .backup ? .backupRestored : .quorumRecovered)
    trace("operator", "starting cluster \(origin.id) from the \(source)")
    let newPlan = plan.restored(from: source, at: now, &operatorRandom)
    let cluster = SimulatedCluster(newPlan, frontends: frontends, origin: origin, traceHandler)
    cluster.finishCreation()
    cluster.acquireRestoredLock()
    report.append(cluster.run())
  }

  /// Backs up the leader and returns a cluster that is restored from that, or `nil` on failure.
  package func restoredCopy() -> SimulatedCluster? {
    let checkpoint = checker
    guard let leader,
      let bytes = downloadBackup(
        from: nodes[leader],
        with: OperatorClient(of: self),
        crashing: false
      )
    else { return nil }
    let minIndex = checkpoint.commitIndex
    let input = RestoreInput(data: .backup(bytes), checkpoint: checkpoint, minIndex: minIndex)
    guard let origin = makeOrigin(from: (input, checker)) else { return nil }
    let cluster = SimulatedCluster(plan, frontends: frontends, origin: origin, traceHandler)
    cluster.finishCreation()
    return cluster
  }

  /// Checks that `point` restores correctly, and returns the new cluster's origin if it does.
  private func makeOrigin(from point: RestorePoint) -> ClusterOrigin? {
    var data = point.input.data
    // A later restore may need the disk as it is now.
    if case .survivor(let node, let disk) = data { data = .survivor(node: node, disk.copy()) }
    let id = ClusterID(clusterID.rawValue + 1)
    // The hosts' clocks differ by less than a second, and each cluster runs for longer than that.
    // Runs are always busy, so the clock includes nine times as much idle time, which keeps the
    // average below the 100,000 revisions per second that restores allow.
    var wallClock = 1_800_000_000_000_000 + now / 100 + operatorRandom.below(1_000_000)
    if plan.bug == .lifecycle(.restoreIgnoresClock) { wallClock = 0 }
    let restoredChecker: ClusterChecker?
    do {
      let disk = try prepareDisk(from: data, in: id, at: wallClock)
      restoredChecker = try check(disk, against: point)
    } catch {
      reportViolation("restore failed", "\(error)")
      return nil
    }
    guard let restoredChecker, report.passed else { return nil }
    return ClusterOrigin(
      id: id,
      formerIdentity: identity,
      startTime: now,
      wallClock: wallClock,
      data: data,
      isUpgraded: nodes[0].isUpgraded,
      checker: restoredChecker
    )
  }

  /// Waits for the lock that the old cluster's operator held, so that the model checks its delay.
  private func acquireRestoredLock() {
    let reply = OperatorClient(of: self).execute(.acquire(Acquire([Self.heldLock], wait: 4000)))
    guard case .lock(.granted)? = reply else { return }
    hit(.lockGrantedAfterRestore)
  }

  /// Returns a disk with the new cluster's initial state.
  ///
  /// For a backup, only the checker reads that disk, and the nodes' state hashes must then match.
  private func prepareDisk(
    from data: RestoreInput.Data,
    in id: ClusterID,
    at wallClock: UInt64
  ) throws -> SimulatedDisk {
    switch data {
    case .backup(let bytes):
      let disk = SimulatedDisk()
      try write(try seed(fromBackup: bytes, at: wallClock), to: disk, of: nodes[0], in: id)
      return disk
    case .survivor(let index, let disk):
      // Retry after up to two power failures.
      for _ in 0..<operatorRandom.below(3) {
        disk.nextOperationFailure = .failed
        disk.operationsBeforeFailure = Int(operatorRandom.below(40))
        do {
          try recoverQuorum(on: disk, of: nodes[index], in: id, at: wallClock)
        } catch  where disk.nextOperationFailure == nil {
          hit(.restoreInterrupted)
        }
        disk.crash()
      }
      try recoverQuorum(on: disk, of: nodes[index], in: id, at: wallClock)
      return disk
    }
  }

  /// Recovers a data directory or finishes an earlier attempt, mirroring `QuorumRecovery`.
  private func recoverQuorum(
    on disk: SimulatedDisk,
    of node: SimulatedNode,
    in id: ClusterID,
    at wallClock: UInt64
  ) throws {
    if try Journal.finishReplacement(on: disk) { return }
    let inspection = try JournalInspection(of: disk)
    guard inspection.identity.cluster != id else { return }
    if plan.bug == .lifecycle(.recoveryIgnoresLog) {
      let name = try inspection.snapshotFileNames().values.max()
      var snapshot = try name.map { try BackupContent(of: $0, in: disk, machine: restoringMachine) }
      let seed =
        try snapshot?.takeSeed(wallClock: wallClock)
        ?? ClusterSeed(
          ReplicatedState(),
          at: LogPosition(term: Term(1), index: LogIndex(1)),
          wallClock: wallClock
        )
      return try write(seed, to: disk, of: node, in: id)
    }
    var survivor = try SurvivingMember(reading: inspection, machine: restoringMachine)
    try write(try survivor.takeSeed(wallClock: wallClock), to: disk, of: node, in: id)
  }

  private func write(
    _ seed: ClusterSeed,
    to disk: SimulatedDisk,
    of node: SimulatedNode,
    in id: ClusterID
  ) throws {
    let incarnation = Incarnation(operatorRandom.next() | 1)
    let member = Member(
      node.id,
      incarnation: incarnation,
      contact: Array(address(of: node.index).utf8)
    )
    let journal = seed.journal(
      of: member,
      in: id,
      identity: ClusterIdentity(random: &operatorRandom)
    )
    try Journal.replace(on: disk, with: journal, settings: plan.journal)
  }

  private var restoringMachine: any ReplicatedMachine {
    if plan.bug == .lifecycle(.restoreDropsMachine) { return DiscardingMachine() }
    return plan.machine(isUpgraded: nodes[0].isUpgraded) ?? OpaqueMachine()
  }

  // MARK: Backups

  /// Receives or loads a backup on the founder, mirroring `BackupReceiver`.
  func perform(
    _ step: RestoreStep,
    for identity: ClusterIdentity,
    _ node: SimulatedNode,
    _ process: NodeProcess
  ) {
    switch step {
    case .write(let bytes, let offset):
      process.receivedBackup = process.receivedBackup.prefix(Int(offset)) + bytes
    case .load:
      post(.backupLoaded(load(process.receivedBackup), for: identity), to: node)
    case .discard: process.receivedBackup = []
    }
  }

  /// Returns the result of loading a backup, which must be valid.
  func load(_ backup: [UInt8]) -> RestoreEvent {
    do {
      return .loaded(try seed(fromBackup: backup, at: origin?.wallClock ?? 0).initialData)
    } catch {
      reportViolation("restore failed", "\(error)")
      return .failed("\(error)")
    }
  }

  private func seed(fromBackup bytes: [UInt8], at wallClock: UInt64) throws -> ClusterSeed {
    let disk = SimulatedDisk()
    let name = "backup"
    try disk.tamper(.write(name, offset: 0, bytes: bytes))
    var content = try BackupContent(of: name, in: disk, machine: restoringMachine)
    if content.state.status.changes > 0 || content.state.status.historyBytes > 0 {
      reportViolation("backup", "the backup has history from \(content.state.oldestRevision)")
    }
    // A snapshot in etcd's format must restore to the same state as a backup.
    if plan.bug == nil, content.header.index.rawValue % 2 == 0 {
      content = try convertedToEtcdSnapshot(content)
    }
    guard case .state? = plan.bug else { return try content.takeSeed(wallClock: wallClock) }
    let state = InjectedBug.injected(plan.bug, in: content.state)
    return try ClusterSeed(state, at: content.header.metadata.position, wallClock: wallClock)
  }

  private func convertedToEtcdSnapshot(_ content: BackupContent) throws -> BackupContent {
    var stream = EtcdSnapshotStream(
      of: content.state,
      at: content.header.metadata.position,
      in: content.cluster,
      minBatchSize: 8
    )
    var bytes = [UInt8]()
    var budget = WorkBudget.unlimited
    while !stream.isFinished { bytes += stream.next(&budget) }
    let disk = SimulatedDisk()
    let name = "backup"
    try disk.tamper(.write(name, offset: 0, bytes: Array(bytes.dropFirst(8))))
    return try .load(etcdSnapshot: name, in: disk, machine: restoringMachine)
  }

  /// Compares a restored data directory with the model, and returns the new cluster's checker.
  private func check(
    _ disk: SimulatedDisk,
    against point: RestorePoint
  ) throws(JournalError) -> ClusterChecker? {
    let (input, source) = point
    let loader = StateLoader(machine: plan.machine(isUpgraded: nodes[0].isUpgraded))
    let (_, recovery, state) = try loader.openJournal(
      on: disk.copy(),
      as: try JournalInspection(of: disk).identity,
      incarnation: Incarnation(1),
      settings: plan.journal,
      wasMoved: false
    )
    let position = recovery.snapshot?.header.metadata.position ?? .start
    guard position != .start, position.index >= input.minIndex,
      let model = source.replay(from: input.checkpoint, through: position)
    else {
      let text = "restored \(position.traceDescription), expected at least entry \(input.minIndex)"
      reportViolation("restore lost entries", text)
      return nil
    }
    if model.commitIndex > source.commitIndex || model.entries.last != source[position.index] {
      hit(.uncommittedEntriesRecovered)
    }
    let restored = InjectedBug.injected(plan.bug, in: state)
    let comparison = RestoreChecker(model: model, restored: restored)
    if let problem = comparison.check(lastRevision: checker.oracle.revision) {
      reportViolation("restored state differs", problem)
    }
    if !comparison.retriableRequests.isEmpty { hit(.retryAfterRestore) }
    return ClusterChecker(continuing: comparison, after: checker, at: now)
  }
}

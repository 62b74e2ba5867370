import RoostBase
import RoostClientCore
import RoostEtcdSnapshot
import RoostJournal
import RoostRaft
import RoostReplica
import RoostRestore
import RoostStorage
import RoostStore
import RoostWire

/// A backup file or a surviving member's disk, captured while clients were running.
struct RestoreInput {
  let source: LifecyclePlan.RestoreSource
  /// The survivor's disk, or a disk that holds the backup file.
  let disk: SimulatedDisk
  /// The nodes that start from the restored data.
  let nodes: Range<Int>
  /// The checker as of some time before the capture.
  let checkpoint: ClusterChecker
  /// The index of the last entry that the restored state must include.
  let minIndex: LogIndex
}

/// A backup file, which is found under any name, like the file that `kvd --restore` opens.
private struct SimulatedBackupFile: ReadableFiles {
  static let name = "backup"

  let disk: SimulatedDisk

  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    try disk.read(Self.name, at: offset, byteCount: byteCount)
  }

  func status(of name: String) throws(DiskError) -> FileStatus { try disk.status(of: Self.name) }
}

/// The starting point of a cluster that was restored from another one.
struct ClusterOrigin {
  let id: ClusterID
  let startTime: UInt64
  /// The restored disks by node index; the other nodes start with empty disks.
  let disks: [Int: SimulatedDisk]
  let isUpgraded: Bool
  let checker: ClusterChecker
}

/// Backup, restore, and quorum recovery.
///
/// The old cluster keeps running after the capture, so it issues revisions and fencing tokens that
/// the restored data doesn't include. The new cluster starts when the old one's run has ended.
extension SimulatedCluster {
  private static let heldLock = Acquire.Target(Array("operator".utf8))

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
      let disk = SimulatedDisk()
      try? disk.tamper(.write(SimulatedBackupFile.name, offset: 0, bytes: bytes))
      return RestoreInput(
        source: .backup,
        disk: disk,
        nodes: 0..<max(1, plan.bootstrapMemberCount),
        checkpoint: checkpoint,
        minIndex: checkpoint.commitIndex
      )
    }
    if report.passed { reportViolation("backup", "no node of a healthy cluster served a backup") }
    return nil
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
      source: .survivor,
      disk: disk,
      nodes: node.index..<node.index + 1,
      checkpoint: checkpoint,
      minIndex: min(applied, node.durability.durableEnd.index)
    )
  }

  // MARK: Restore

  /// Creates a new cluster from `input`, runs it, and adds the results to this cluster's report.
  func restore(_ input: RestoreInput) {
    let id = ClusterID(clusterID.rawValue + 1)
    var disks: [Int: SimulatedDisk] = [:]
    var restoredChecker: ClusterChecker?
    for node in nodes[input.nodes] {
      let disk =
        input.source == .survivor
        ? input.disk : SimulatedDisk(random: operatorRandom.split(), latency: plan.diskLatency)
      let identity = JournalIdentity(cluster: id, node: node.id)
      do {
        try restoreWithCrashes(input, onto: disk, as: identity)
        if restoredChecker == nil { restoredChecker = try check(disk, identity, against: input) }
      } catch {
        return reportViolation("restore failed", "node \(node.id), \(input.source): \(error)")
      }
      disks[node.index] = disk
    }
    guard let restoredChecker, report.passed else { return }
    hit(input.source == .backup ? .backupRestored : .quorumRecovered)
    trace("operator", "starting cluster \(id) from the \(input.source)")
    var newPlan = plan.restored(from: input.source, at: now, &operatorRandom)
    if input.source == .backup { newPlan.bootstrapMemberCount = input.nodes.count }
    let origin = ClusterOrigin(
      id: id,
      startTime: now,
      disks: disks,
      isUpgraded: nodes[0].isUpgraded,
      checker: restoredChecker
    )
    let cluster = SimulatedCluster(newPlan, frontends: frontends, origin: origin, traceHandler)
    cluster.acquireRestoredLock()
    report.append(cluster.run())
  }

  /// Waits for the lock that the old cluster's operator held, so that the model checks its delay.
  private func acquireRestoredLock() {
    let reply = OperatorClient(of: self).execute(.acquire(Acquire([Self.heldLock], wait: 4000)))
    guard case .lock(.granted)? = reply else { return }
    hit(.lockGrantedAfterRestore)
  }

  /// Restores a data directory, retrying after up to two power failures.
  private func restoreWithCrashes(
    _ input: RestoreInput,
    onto disk: SimulatedDisk,
    as identity: JournalIdentity
  ) throws {
    for _ in 0..<operatorRandom.below(3) {
      disk.nextOperationFailure = .failed
      disk.operationsBeforeFailure = Int(operatorRandom.below(40))
      do {
        try restoreDirectory(input, onto: disk, as: identity)
      } catch  where disk.nextOperationFailure == nil {
        hit(.restoreInterrupted)
      }
      disk.crash()
    }
    try restoreDirectory(input, onto: disk, as: identity)
  }

  /// Restores a data directory or finishes an earlier attempt, mirroring `NodeStartup`.
  private func restoreDirectory(
    _ input: RestoreInput,
    onto disk: SimulatedDisk,
    as identity: JournalIdentity
  ) throws {
    if try Journal.finishReplacement(on: disk, as: identity) { return }
    if (try? JournalInspection(of: disk))?.identity == identity { return }
    let incarnation = Incarnation(operatorRandom.next() | 1)
    let contact = Array(address(of: Int(identity.node.rawValue) - 1).utf8)
    let soleMember = Member(identity.node, incarnation: incarnation, contact: contact)
    let seed = try loadSeed(from: input)
    let journal = seed.journal(
      of: identity,
      incarnation: incarnation,
      members: input.source == .survivor ? [soleMember] : []
    )
    try Journal.replace(on: disk, with: journal, settings: plan.journal)
  }

  private func loadSeed(from input: RestoreInput) throws -> ClusterSeed {
    var machine = plan.machine(isUpgraded: nodes[0].isUpgraded) ?? OpaqueMachine()
    if plan.bug == .lifecycle(.restoreDropsMachine) { machine = DiscardingMachine() }
    let options = RestoreOptions()
    switch input.source {
    case .backup:
      let file = SimulatedBackupFile(disk: input.disk)
      let name = SimulatedBackupFile.name
      var content = try BackupContent(of: name, in: file, machine: machine, options: options)
      // A snapshot in etcd's format must restore to the same state as a backup.
      if plan.bug == nil, content.header.index.rawValue % 2 == 0 {
        content = try convertedToEtcdSnapshot(content, machine, options)
      }
      guard case .state? = plan.bug else { return try content.takeSeed() }
      let state = InjectedBug.injected(plan.bug, in: content.state)
      return try ClusterSeed(state, at: content.header.metadata.position)
    case .survivor:
      let end = plan.bug == .lifecycle(.recoveryIgnoresLog) ? ClusterTime.zero : nil
      let inspection = try JournalInspection(of: input.disk)
      var survivor = try SurvivingMember(
        reading: inspection,
        machine: machine,
        until: end,
        options: options
      )
      return try survivor.takeSeed()
    }
  }

  private func convertedToEtcdSnapshot(
    _ content: BackupContent,
    _ machine: any ReplicatedMachine,
    _ options: RestoreOptions
  ) throws -> BackupContent {
    var stream = EtcdSnapshotStream(
      of: content.state,
      at: content.header.metadata.position,
      in: content.cluster,
      minBatchSize: 8
    )
    var (bytes, budget) = ([UInt8](), WorkBudget.unlimited)
    while !stream.isFinished { bytes += stream.next(&budget) }
    let (disk, name) = (SimulatedDisk(), SimulatedBackupFile.name)
    try disk.tamper(.write(name, offset: 0, bytes: Array(bytes.dropFirst(8))))
    return try .load(etcdSnapshot: name, in: disk, machine: machine, options: options)
  }

  /// Compares a restored data directory with the model, and returns the new cluster's checker.
  private func check(
    _ disk: SimulatedDisk,
    _ identity: JournalIdentity,
    against input: RestoreInput
  ) throws(JournalError) -> ClusterChecker? {
    let loader = StateLoader(machine: plan.machine(isUpgraded: nodes[0].isUpgraded))
    let (_, recovery, state) = try loader.openJournal(
      on: disk.copy(),
      as: identity,
      incarnation: Incarnation(1),
      settings: plan.journal,
      wasMoved: false
    )
    let position = recovery.snapshot?.header.metadata.position ?? .start
    guard let state, position.index >= input.minIndex,
      let model = checker.replay(from: input.checkpoint, through: position)
    else {
      let text = "restored \(position.traceDescription), expected at least entry \(input.minIndex)"
      reportViolation("restore lost entries", text)
      return nil
    }
    if model.commitIndex > checker.commitIndex || model.entries.last != checker[position.index] {
      hit(.uncommittedEntriesRecovered)
    }
    let comparison = RestoreChecker(model: model, restored: state)
    if let problem = comparison.check(lastRevision: checker.oracle.revision) {
      reportViolation("restored state differs", problem)
    }
    return ClusterChecker(continuing: comparison, at: position.index, after: checker)
  }
}

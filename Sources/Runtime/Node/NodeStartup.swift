import RoostBase
import RoostDisk
import RoostEtcdSnapshot
import RoostJournal
import RoostPlatform
import RoostRaft
import RoostReplica
import RoostServer
import RoostStorage
import RoostStore
import RoostValues
import RoostWire

/// The startup and recovery sequence of a node.
enum NodeStartup {
  /// Recovers the state in the data directory and creates a server that resumes from it.
  static func recover(
    _ configuration: NodeConfiguration,
    _ validated: ValidatedConfiguration
  ) throws(NodeError) -> (Server, Storage, FileDisk, AuditLog) {
    let budget = configuration.limits.memoryBudget
    var raftConfiguration = try consensusSettings(for: configuration.timing)
    raftConfiguration.uncommittedByteLimit = min(
      raftConfiguration.uncommittedByteLimit,
      budget.bufferByteCount
    )
    configuration.log?(.info, "opening the data directory \(configuration.dataDirectory)")
    let disk = try openDisk(configuration)
    let audit = try openAuditLog(in: configuration.dataDirectory, log: configuration.log)
    var configuration = configuration
    let recorder = createStateMachine(in: &configuration, on: disk)?.recorder
    var loader = StateLoader(machine: configuration.machine, budget: budget)
    if let index = recorder?.haltIndex { loader.replayEndIndex = index }
    let (journal, recovered, state) = try open(disk, configuration, loader, audit)
    // Return the large buffers used during log replay to the OS.
    Memory.releaseFreeMemory()
    for finding in recovered.findings { configuration.log?(.warning, "\(finding)") }
    var settings = serverSettings(configuration, validated)
    settings.version = Program.version
    settings.journalBackend = "\(disk.backend)"
    let initialState = InitialState(recovered)
    logRecovery(initialState, disk, configuration)
    let now = Instant(nanoseconds: SystemClock.monotonicNanoseconds())
    var replica = Replica(
      id: settings.id,
      settings: raftConfiguration,
      initialState: initialState,
      state: state,
      random: SplitMix64(seed: SystemRandom.next()),
      now: now,
      snapshotByteCount: configuration.limits.snapshotBytes
    )
    replica.didStart(
      from: recovered.snapshot?.descriptor,
      appliedByteCount: recovered.appliedLog?.byteCount ?? 0
    )
    try configure(&replica, configuration, recorder)
    replica.memory = budget
    let addresses = replica.consensus.membership.members.map {
      String(decoding: $0.contact, as: UTF8.self)
    }
    let isLocal = validated.listen.isLoopback && addresses.allSatisfy(settings.isLoopback)
    if settings.encryption != .required, !isLocal {
      settings.isAuthEnabledInLog = replica.isAuthEnabledAtEndOfLog()
    }
    let random = SplitMix64(seed: SystemRandom.next())
    var server = Server(settings, replica: replica, random: random, now: now)
    if let reason = server.peerConfigurationError { throw .configuration(reason) }
    if let time = journal.newestSnapshotName.flatMap(disk.modificationTime) {
      server.didMeasure(.snapshotTime, UInt64(clamping: time))
    }
    try loadConfiguredBackup(into: &server, configuration)
    return (server, Storage(journal, loader), disk, audit)
  }

  /// Loads the backup that the node is configured to restore, unless another node or nobody does.
  private static func loadConfiguredBackup(
    into server: inout Server,
    _ configuration: NodeConfiguration
  ) throws(NodeError) {
    guard case .restore(let path, let options) = configuration.startMode else { return }
    guard server.awaitsConfiguredBackup else {
      let reason =
        server.replica.consensus.isNewCluster
        ? "the initial member with the lowest ID restores it for all"
        : "\(configuration.dataDirectory) is already initialized"
      configuration.log?(.warning, "skipping restore of \(path): \(reason)")
      return
    }
    var loader = BackupLoader(
      configuration,
      revisionBump: options.revisionBump,
      salvages: options.salvages
    ) {
      configuration.log?(.info, $0)
    }
    server.didLoadBackup(.loaded(try loader.load(from: path)))
  }

  /// Instantiates the application's state machine, if there is one, and returns its monitor.
  private static func createStateMachine(
    in configuration: inout NodeConfiguration,
    on disk: FileDisk
  ) -> MachineMonitor? {
    guard let type = configuration.stateMachine else { return nil }
    // Opening the journal reports any error.
    let monitor = MachineMonitor(configuration, isLogNew: (try? Journal.exists(on: disk)) == false)
    configuration.machine = type.makeReplicated(observer: monitor)
    configuration.features.level = configuration.features.level.with(machine: UInt16(type.version))
    return monitor
  }

  private static func configure(
    _ replica: inout Replica,
    _ configuration: NodeConfiguration,
    _ recorder: CommandRecorder?
  ) throws(NodeError) {
    recorder?.didRecover()
    if let index = recorder?.haltIndex { replica.haltBeforeEntry(at: index) }
    if let reason = replica.setSupportedFeatures(configuration.features) {
      throw .configuration(reason)
    }
  }

  private static func openDisk(_ configuration: NodeConfiguration) throws(NodeError) -> FileDisk {
    let log = configuration.log
    let lockPolicy = DirectoryLockPolicy(limit: configuration.directoryLockTimeout) {
      log?(.warning, $0)
    }
    do throws(DiskError) {
      return try FileDisk(
        at: configuration.dataDirectory,
        ring: configuration.usesIOUring,
        lockPolicy: lockPolicy
      )
    } catch {
      throw NodeError(error, "\(error)")
    }
  }

  /// Opens the audit log of a data directory that the caller has locked.
  static func openAuditLog(
    in directory: String,
    log: (@Sendable (RoostLogLevel, String) -> Void)?
  ) throws(NodeError) -> AuditLog {
    do throws(SystemError) {
      return try AuditLog(in: directory, log: log)
    } catch {
      throw NodeError(error, "\(error)")
    }
  }

  /// Opens or creates the journal, and loads its snapshot.
  private static func open(
    _ disk: FileDisk,
    _ configuration: NodeConfiguration,
    _ loader: StateLoader,
    _ audit: AuditLog
  ) throws(NodeError) -> (Journal, RecoveryResult, ReplicatedState) {
    let path = configuration.dataDirectory
    do throws(JournalError) {
      let exists = try Journal.exists(on: disk)
      if !exists, audit.recoveredPosition.index > 0 { audit.restart(because: "log.create") }
      configuration.log?(.info, exists ? "loading the snapshot and log" : "creating a new log")
      var loader = loader
      loader.supportedLevel = configuration.features.level
      loader.audit.level = configuration.auditsWrites ? .writes : .admin
      loader.audit.firstIndex = LogIndex(audit.recoveredPosition.index)
      let (journal, recovered, state) = try loader.openJournal(
        on: disk,
        as: JournalIdentity(
          cluster: ClusterID(configuration.cluster.rawValue),
          node: NodeID(configuration.id.rawValue)
        ),
        // Each journal gets a unique, nonzero incarnation.
        incarnation: Incarnation(SystemRandom.next() | 1),
        settings: journalSettings(configuration),
        wasMoved: configuration.allowsMovedData
      ) { record in
        audit.add(record)
        audit.writeIfFull()
      }
      if configuration.allowsMovedData, !recovered.wasCopied {
        configuration.log?(
          .warning,
          """
          \(path) has not moved since the last start; remove --allow-moved-data, because it \
          disables detection of stale copies
          """
        )
      }
      return (journal, recovered, state)
    } catch {
      throw startupError(path: path, error: error)
    }
  }

  private static func startupError(path: String, error: JournalError) -> NodeError {
    switch error {
    case .copiedDirectory:
      .storage(
        """
        \(path) is a copy of a data directory. Starting from a stale copy can lose acknowledged \
        writes and votes. If the member was stopped before the copy and has not run since, pass \
        --allow-moved-data. Otherwise, or if you are unsure, empty it and replace the member
        """
      )
    case .unusableState(let reason): .configuration("\(path): \(reason)")
    default: NodeError(error, "\(path): \(error)")
    }
  }

  private static func logRecovery(
    _ initialState: InitialState,
    _ disk: FileDisk,
    _ configuration: NodeConfiguration
  ) {
    configuration.log?(
      .info,
      """
      starting member \(configuration.id) in term \(initialState.hardState.term) with applied \
      index \(initialState.metadata.index) and \(initialState.entries.count) log entries, using \
      \(disk.backend)
      """
    )
  }

  // MARK: Settings

  static func journalSettings(_ configuration: NodeConfiguration) -> JournalSettings {
    var settings = JournalSettings(segmentByteCount: configuration.limits.segmentBytes)
    settings.scrubRate = configuration.limits.scrubBytesPerSecond
    settings.scrubInterval = configuration.limits.scrubInterval
    settings.maxRecycledSegments =
      configuration.limits.snapshotBytes / configuration.limits.segmentBytes + 1
    return settings
  }

  private static func serverSettings(
    _ configuration: NodeConfiguration,
    _ validated: ValidatedConfiguration
  ) -> ServerSettings {
    var settings = ServerSettings(
      id: NodeID(configuration.id.rawValue),
      cluster: ClusterID(configuration.cluster.rawValue),
      host: { NodeConfiguration.host(of: $0) }
    )
    settings.peers = validated.members.map {
      ServerSettings.Peer(id: NodeID($0.id), address: $0.address)
    }
    settings.clusterName = String(configuration.clusterName.prefix(64))
    settings.isLoopback = { SocketAddress($0)?.isLoopback ?? false }
    settings.listenAddress = "\(validated.listen)"
    settings.creationMode = configuration.startMode.creationMode
    if configuration.replacesMembersAutomatically { settings.autoReplaceDelay = .seconds(5) }
    settings.frontends = configuration.frontends
    settings.makeEtcdSnapshot = EtcdSnapshotStream.make
    settings.encryption =
      configuration.tls.map { $0.acceptsPlaintext ? .accepted : .required } ?? .off
    settings.requiresClientCertificate = configuration.tls?.requiresClientCertificate ?? false
    settings.rejectsAnonymousClients = !validated.listen.isLoopback && !configuration.allowsRemote
    let listenHost = configuration.listen.flatMap { NodeConfiguration.host(of: $0) }
    settings.hostNames = [Process.hostName, listenHost].compactMap(\.self)
    settings.reportsReplies = configuration.trace != nil
    settings.auditsWrites = configuration.auditsWrites
    let maxElectionTimeout = configuration.timing.minElection * 2
    settings.probeTimeout = maxElectionTimeout
    settings.dialTimeout = max(settings.dialTimeout, maxElectionTimeout)
    settings.shutdownGracePeriod = maxElectionTimeout
    let limits = configuration.limits
    settings.handshakeTimeout = limits.handshakeTimeout
    settings.frameTimeout = limits.frameTimeout
    settings.progressInterval = limits.progressInterval
    settings.outboxByteLimit = limits.maxSendBufferBytes
    settings.maxClientBufferBytes = min(
      max(settings.maxClientBufferBytes, 16 * limits.maxSendBufferBytes),
      max(limits.memoryBudget.bufferByteCount, 4 * limits.maxSendBufferBytes)
    )
    let budget = limits.memoryBudget
    settings.maxClientStateBytes = budget.clientStateByteCount
    settings.maxUserStateBytes = max(settings.maxUserStateBytes, budget.processByteCount / 128)
    settings.maxUnauthenticatedBytes = min(
      settings.maxUnauthenticatedBytes,
      budget.unauthenticatedByteCount
    )
    // Connections that haven't been read yet may take as much again as the unauthenticated ones.
    let slotCount = budget.unauthenticatedByteCount / Server.connectionByteCount
    settings.connectionLimit = min(connectionLimit(of: configuration), slotCount)
    return settings
  }

  /// Returns the connection limit, capped by the number of available file descriptors.
  ///
  /// Some descriptors are reserved for the log, for snapshots, and for rejecting connections.
  private static func connectionLimit(of configuration: NodeConfiguration) -> Int {
    let requested = configuration.limits.maxConnections
    let reserved = 64 + Server.rejectionHeadroom
    let available = max(16, Process.descriptorLimit - reserved)
    guard available < requested else { return requested }
    configuration.log?(
      .info,
      """
      reducing the connection limit from \(requested) to \(available) because the open file limit \
      is \(Process.descriptorLimit) (ulimit -n)
      """
    )
    return available
  }

  private static func consensusSettings(
    for timing: NodeTiming
  ) throws(NodeError) -> RaftConfiguration {
    var settings = RaftConfiguration()
    settings.heartbeatInterval = timing.heartbeat
    settings.electionTimeout = timing.minElection...(timing.minElection * 2)
    settings.adaptsElectionTimeout = timing.election == nil
    settings.commitNoticeDelay = min(settings.commitNoticeDelay, timing.heartbeat)
    do throws(RaftConfigurationError) {
      try settings.validate()
    } catch {
      throw .configuration("\(error)")
    }
    return settings
  }
}

import RoostBase
import RoostDisk
import RoostJournal
import RoostPlatform
import RoostRaft
import RoostReplica
import RoostServer
import RoostStorage
import RoostStore

/// How a node finds itself again when it starts.
enum NodeStart {
  /// Reads everything that the data directory holds, and makes the server that goes on from there.
  static func recover(
    _ configuration: NodeConfiguration,
    _ checked: CheckedConfiguration
  ) throws(NodeError) -> (Server, Storage, FileDisk) {
    let consensus = try consensusSettings(for: configuration.timing)
    let log = configuration.log
    let patience = DirectoryLockPolicy(limit: configuration.directoryLockTimeout) {
      log?(.warning, $0)
    }
    let disk: FileDisk
    do throws(DiskError) {
      disk = try FileDisk(
        at: configuration.dataDirectory,
        ring: configuration.usesIOUring,
        lockPolicy: patience
      )
    } catch {
      throw .storage("\(error)")
    }
    var memory = MemoryLimits()
    memory.byteCount = configuration.limits.memoryBytes ?? Self.memoryByteCount
    let loader = StateLoader(machine: configuration.machine, memory: memory)
    let (journal, recovered, found) = try open(disk, configuration, loader)
    // The log was read in long pieces.
    Memory.releaseFreeMemory()
    for finding in recovered.findings { configuration.log?(.warning, "\(finding)") }
    var settings = serverSettings(configuration, checked)
    settings.journalBackEnd = "\(disk.backend)"
    let founders = settings.peers.map { Member($0.id, contact: Array($0.address.utf8)) }
    let restored = InitialState(recovered, founders: founders)
    logRecovery(restored, disk, configuration)
    let now = Instant(nanoseconds: SystemClock.monotonicNanoseconds())
    var replica = Replica(
      id: settings.id,
      settings: consensus,
      restored: restored,
      state: found ?? loader.emptyState,
      random: SplitMix64(seed: SystemRandom.next()),
      now: now,
      snapshotByteCount: configuration.limits.snapshotBytes
    )
    replica.didStart(from: recovered)
    if let reason = replica.setSupportedFeatures(configuration.features) {
      throw .configuration(reason)
    }
    replica.memory = memory
    replica.admission.limits.maxWatches = configuration.limits.watches
    replica.admission.limits.maxWatchesPerConnection = configuration.limits.maxWatchesPerConnection
    let random = SplitMix64(seed: SystemRandom.next())
    let server = Server(settings, replica: replica, random: random, now: now)
    return (server, Storage(journal, loader), disk)
  }

  /// Half of what the process may use, without what a node takes beside its keys and values; of little memory a quarter.
  private static var memoryByteCount: Int {
    let limit = Int(clamping: ResourceUsage.memoryByteLimit)
    return max(limit / 4, limit / 2 - 64 << 20)
  }

  /// Opens the journal, and loads its snapshot; makes one if that is allowed and there is none.
  private static func open(
    _ disk: FileDisk,
    _ configuration: NodeConfiguration,
    _ loader: StateLoader
  ) throws(NodeError) -> (Journal, RecoveryResult, ReplicatedState?) {
    let path = configuration.dataDirectory
    let mayStart = configuration.allowsBootstrap || configuration.allowsJoin
    if let backup = configuration.backup { try restore(backup, on: disk, configuration) }
    do throws(JournalError) {
      let exists = try Journal.exists(on: disk)
      guard exists || mayStart else { throw JournalError.identityMissing }
      let (journal, recovered, state) = try loader.openJournal(
        on: disk,
        as: JournalIdentity(
          cluster: ClusterID(configuration.cluster),
          node: NodeID(configuration.id)
        ),
        // No journal has the incarnation of another; 0 is that of journals from before founders asked each other.
        incarnation: Incarnation(SystemRandom.next() | 1),
        settings: journalSettings(configuration),
        wasMoved: configuration.wasMoved
      )
      if configuration.wasMoved, !recovered.wasCopied {
        configuration.log?(
          .warning,
          "\(path) was not moved since the last start: take --allow-moved-data away, or a copy that is put back later is not noticed"
        )
      }
      guard recovered.incarnation != .zero || configuration.peers[configuration.id] != nil else {
        throw .identityMissing
      }
      return (journal, recovered, state)
    } catch {
      throw startupError(of: path, because: error, mayStart: mayStart)
    }
  }

  private static func startupError(
    of path: String,
    because error: JournalError,
    mayStart: Bool
  ) -> NodeError {
    switch error {
    case .identityMissing where mayStart:
      .configuration(
        "\(path) belongs to a founding member: start it with --peers, as it was founded"
      )
    case .identityMissing:
      .storage(
        """
        \(path) holds no log. If this cluster is started for the first time, say so with --bootstrap. If this member has lost its disk \
        it must not come back under its old number: it may have forgotten a vote. Replace it by a new member
        """
      )
    case .copied:
      .storage(
        """
        \(path) is a copy. What this member has acknowledged or voted since it was copied is not in it, and would be lost for \
        the whole cluster. If the member was stopped before the directory was copied, and has not run since, say so with \
        --allow-moved-data. If not, or if you don't know, replace it by a new member
        """
      )
    case .unusableState(let reason): .configuration("\(path): \(reason)")
    default: .storage("\(path): \(error)")
    }
  }

  private static func logRecovery(
    _ restored: InitialState,
    _ disk: FileDisk,
    _ configuration: NodeConfiguration
  ) {
    configuration.log?(
      .info,
      """
      member \(configuration.id) starts in term \(restored.hardState.term) with a snapshot through \
      \(restored.mark.index) and \(restored.entries.count) log entries, written through \(disk.backend)
      """
    )
    guard let part = restored.incoming else { return }
    let whole = part.snapshot
    configuration.log?(
      .info,
      "has \(part.byteCount) of \(whole.byteCount) bytes of a snapshot through \(whole.mark.index) from before"
    )
  }

  // MARK: Settings

  static func journalSettings(_ configuration: NodeConfiguration) -> JournalSettings {
    var settings = JournalSettings(segmentByteCount: configuration.limits.segmentBytes)
    settings.archivesLog = configuration.logRetention != nil
    settings.maxRecycledSegments =
      configuration.limits.snapshotBytes / configuration.limits.segmentBytes + 1
    return settings
  }

  private static func serverSettings(
    _ configuration: NodeConfiguration,
    _ checked: CheckedConfiguration
  ) -> ServerSettings {
    var settings = ServerSettings(
      id: NodeID(configuration.id),
      cluster: ClusterID(configuration.cluster),
      host: { NodeConfiguration.host(of: $0) }
    )
    settings.peers = checked.members.map {
      ServerSettings.Peer(id: NodeID($0.id), address: $0.address)
    }
    settings.allowsBootstrap = configuration.allowsBootstrap
    settings.frontends = configuration.frontends
    settings.encryption = configuration.tls.map { $0.acceptsPlain ? .accepted : .required } ?? .off
    settings.auditsWrites = configuration.auditsWrites
    let longest = configuration.timing.election * 2
    settings.probeTimeout = longest
    settings.dialTimeout = max(settings.dialTimeout, longest)
    settings.shutdownGracePeriod = longest
    let limits = configuration.limits
    settings.handshakeTimeout = limits.handshakeTimeout
    settings.frameTimeout = limits.frameTimeout
    settings.progressInterval = limits.progressInterval
    settings.outboxByteLimit = limits.outboxBytes
    settings.heldByteLimit = max(settings.heldByteLimit, 16 * limits.outboxBytes)
    settings.connectionLimit = connectionLimit(of: configuration)
    return settings
  }

  /// Leaves descriptors for the log and its snapshots, and for a few connections that are only told that there is no room.
  private static func connectionLimit(of configuration: NodeConfiguration) -> Int {
    let wanted = configuration.limits.connections
    let room = max(16, Process.descriptorLimit - 64 - Server.rejectionHeadroom)
    guard room < wanted else { return wanted }
    configuration.log?(
      .info,
      "takes \(room) connections at most instead of \(wanted), since the process may have \(Process.descriptorLimit) files open (ulimit -n)"
    )
    return room
  }

  private static func consensusSettings(
    for timing: NodeTiming
  ) throws(NodeError) -> RaftConfiguration {
    var settings = RaftConfiguration()
    settings.heartbeatInterval = timing.heartbeat
    settings.electionTimeout = timing.election...(timing.election * 2)
    settings.commitNoticeDelay = min(settings.commitNoticeDelay, timing.heartbeat)
    do throws(RaftConfigurationError) {
      try settings.validate()
    } catch {
      throw .configuration("\(error)")
    }
    return settings
  }
}

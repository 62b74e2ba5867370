package import RoostBase
package import RoostJournal
package import RoostRaft
import RoostReplica
package import RoostStore
import RoostWire

/// The initial state of a new cluster, restored from a backup or a surviving member.
package struct ClusterSeed: Sendable {
  /// An error that prevents a state from being restored.
  package enum SeedError: Error, Equatable, Sendable {
    /// The data has been restored too many times. Each restore increments an epoch that is embedded
    /// in IDs, and that epoch has reached its maximum.
    case restoreLimitReached
    /// The data requires a feature level that this binary doesn't support.
    case unsupportedFeatureLevel(FeatureLevel)
    case journal(JournalError)
  }

  /// The restored state.
  ///
  /// All sessions and leases have ended, and any ID issued from now on exceeds those of the old
  /// cluster.
  package let state: ReplicatedState
  /// The last entry included in the state, after which the new log starts.
  package let position: LogPosition

  /// Creates a seed from the state as of `position`.
  package init(_ oldState: ReplicatedState, at position: LogPosition) throws(SeedError) {
    guard oldState.canBeRestored else { throw .restoreLimitReached }
    // An older version of the application's machine would drop the fields that it doesn't know.
    let supportedLevel = oldState.features.level.with(machine: oldState.machine?.version ?? 0)
    guard supportedLevel.covers(oldState.level) else {
      throw .unsupportedFeatureLevel(oldState.level)
    }
    state = oldState.restoredInNewEpoch()
    self.position = position
  }

  /// Creates the journal seed for a member of the new cluster.
  ///
  /// - Parameters:
  ///   - identity: The cluster and node that will own the journal.
  ///   - incarnation: An incarnation that no previous journal has used.
  ///   - members: The initial members, or an empty array to agree on them during bootstrap.
  /// - Returns: The journal's initial contents.
  package func journal(
    of identity: JournalIdentity,
    incarnation: Incarnation,
    members: [Member] = []
  ) -> JournalSeed {
    let metadata = SnapshotMetadata(
      index: position.index,
      term: position.term,
      time: state.time,
      membership: members.isEmpty ? .none : Membership(bootstrap: members)
    )
    let header = SnapshotFileHeader(metadata: metadata, stateHash: state.stateHash)
    let source = StateSource(encoder: StateEncoder(of: state))
    return JournalSeed(of: identity, incarnation: incarnation, header, from: source)
  }
}

/// The decoded contents of a backup file.
package struct BackupContent: Sendable {
  /// The cluster that was backed up.
  package let cluster: ClusterID
  package let header: SnapshotFileHeader
  package let state: ReplicatedState
  package let byteCount: Int

  /// Reads and verifies a backup file, decoding its state as a restore would.
  ///
  /// - Parameters:
  ///   - name: The file name.
  ///   - files: The directory that contains the file.
  ///   - machine: The state machine that receives the application's data.
  ///   - progress: Called periodically with the number of bytes read so far.
  /// - Throws: `JournalError` if the file is unreadable, corrupt, or incompatible.
  package init(
    of name: String,
    in files: any ReadableFiles,
    machine: any ReplicatedMachine = OpaqueMachine(),
    progress: (Int) -> Void = { _ in }
  ) throws(JournalError) {
    var reader = RoostJournal.SnapshotFileReader(name, on: files, of: nil)
    var sink = StateSink(machine: machine)
    while let chunk = try reader.nextChunk({ sink.begin($0) }) {
      try Self.mapDecodingError(reader, name) { () throws(WireError) in try sink.add(chunk) }
      progress(reader.byteCount)
    }
    try Self.mapDecodingError(reader, name) { () throws(WireError) in try sink.finish() }
    guard let cluster = reader.owner, let header = reader.header, let state = sink.state,
      state.stateHash == header.stateHash, state.appliedIndex <= header.index
    else {
      let reason = "decoded state does not match the snapshot header"
      throw .corruptSnapshot(Corruption(file: name, offset: 0, reason: reason))
    }
    self.cluster = cluster
    self.header = header
    self.state = state
    byteCount = reader.byteCount
  }

  private static func mapDecodingError(
    _ reader: RoostJournal.SnapshotFileReader,
    _ name: String,
    _ body: () throws(WireError) -> Void
  ) throws(JournalError) {
    do throws(WireError) {
      try body()
    } catch {
      if case .incompatible(let reason) = error { throw .unusableState(reason) }
      throw .corruptSnapshot(Corruption(file: name, offset: reader.byteCount, reason: "\(error)"))
    }
  }

  /// Returns a seed for a new cluster with this backup's data.
  package func seed() throws(ClusterSeed.SeedError) -> ClusterSeed {
    try ClusterSeed(state, at: header.metadata.position)
  }
}

/// The state of a surviving member, rebuilt for quorum recovery by applying its log, including any
/// uncommitted entries.
package struct SurvivingMember: Sendable {
  package let identity: JournalIdentity
  package let state: ReplicatedState
  /// The position of the last applied entry.
  package let last: LogPosition
  /// The membership as of ``last``.
  package let membership: Membership
  /// The problems detected while reading the journal.
  package let findings: [RecoveryFinding]
  /// Whether corruption stopped the replay at ``last``, before all of the requested entries were
  /// applied.
  package let isTruncated: Bool

  /// Reads a journal without modifying it and applies its log.
  ///
  /// - Parameters:
  ///   - inspection: The journal to read.
  ///   - machine: The application's state machine, or `nil` to carry its data as opaque bytes.
  ///   - end: The time after which entries are ignored, or `nil` to apply all entries.
  ///   - progress: Called with the name of each segment before it is read.
  /// - Throws: `JournalError` if the journal can't be read or applied.
  package init(
    reading inspection: JournalInspection,
    machine: (any ReplicatedMachine)? = nil,
    until end: ClusterTime? = nil,
    progress: @escaping (String) -> Void = { _ in }
  ) throws(JournalError) {
    let (recovered, _) = try inspection.check(forQuorumRecovery: true, progress: progress)
    var state = try Self.state(in: recovered, of: inspection, machine ?? OpaqueMachine())
    var membership = recovered.snapshot?.header.metadata.membership ?? .none
    var last = recovered.snapshot?.header.metadata.position ?? .start
    var reachedEndTime = false
    for entry in recovered.entries where entry.index > last.index {
      if let end, entry.time > end {
        reachedEndTime = true
        break
      }
      switch entry.kind {
      case .membership:
        if let next = try? Membership(decodingAll: entry.payload) { membership = next }
      case .level:
        if let change = try? LevelChange(decodingAll: entry.payload) {
          state.applyLevelChange(change)
        }
      case .opening, .requests: break
      }
      let payload = entry.requests
      if let reason = state.incompatibility(with: payload, at: entry.index) {
        throw .unusableState(reason)
      }
      guard state.replay(payload, at: entry.index, time: entry.time) else {
        throw .unusableState("entry \(entry.index) needs a value that is corrupt or unreadable")
      }
      last = entry.position
    }
    identity = inspection.identity
    self.state = state
    self.membership = membership
    self.last = last
    findings = recovered.findings
    let isCorrupt = recovered.findings.contains { finding in
      switch finding {
      case .corruptLog, .incompleteLog, .missingTail: true
      case .tornTail, .corruptSnapshot, .corruptValues, .harmlessCorruption: false
      }
    }
    isTruncated = isCorrupt && !reachedEndTime
  }

  private static func state(
    in recovered: RecoveryResult,
    of inspection: JournalInspection,
    _ machine: any ReplicatedMachine
  ) throws(JournalError) -> ReplicatedState {
    guard let snapshot = recovered.snapshot else { return StateLoader(machine: machine).emptyState }
    let name = inspection.fileName(of: snapshot)
    return try BackupContent(of: name, in: inspection.files, machine: machine).state
  }

  /// Returns a seed for a new cluster with this member's data.
  package func seed() throws(ClusterSeed.SeedError) -> ClusterSeed {
    try ClusterSeed(state, at: last)
  }
}

extension ClusterSeed.SeedError: CustomStringConvertible {
  /// An operator-facing error message.
  package var description: String {
    switch self {
    case .restoreLimitReached:
      "the data has reached the limit of 255 restores; copy the keys into a new cluster instead"
    case .unsupportedFeatureLevel(let level):
      "the data requires feature level \(level); upgrade to a version that supports it"
    case .journal(let error): "\(error)"
    }
  }
}

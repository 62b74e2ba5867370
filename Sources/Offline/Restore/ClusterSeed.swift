package import RoostBase
package import RoostJournal
package import RoostRaft
package import RoostReplica
import RoostStorage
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
    /// Data is corrupt or missing, and salvaging wasn't requested.
    case damaged([RecoveryFinding])
    /// A revision that was imported or bumped is too high.
    case revisionTooHigh(UInt64)
  }

  /// The restored state.
  ///
  /// All sessions have ended, and the identifiers of earlier clusters won't be issued again. Only
  /// a state that was imported from etcd keeps its revision.
  package private(set) var state: ReplicatedState
  /// The last entry included in the state, after which the new log starts.
  package let position: LogPosition
  /// The membership of the old cluster, if it is known.
  package private(set) var formerMembership = Membership.none
  /// The keys, leases, and locks that the restore affected.
  package let summary: RestoreSummary

  /// Creates a seed from the state as of `position`.
  ///
  /// Here and below, `wallClock` is the current time in microseconds since 1970.
  package init(
    _ oldState: ReplicatedState,
    at position: LogPosition,
    wallClock: UInt64
  ) throws(SeedError) {
    var state = oldState
    try self.init(taking: &state, at: position, wallClock: wallClock)
  }

  /// Creates a seed by converting a state in place, which leaves `oldState` empty.
  init(
    taking oldState: inout ReplicatedState,
    at position: LogPosition,
    of membership: Membership = .none,
    wallClock: UInt64,
    revisionBump: UInt64 = 0
  ) throws(SeedError) {
    guard oldState.canBeRestored else { throw .restoreLimitReached }
    // An older version of the application's machine would drop the fields that it doesn't know.
    let supportedLevel = oldState.features.level.with(machine: oldState.machine?.version ?? 0)
    guard supportedLevel.covers(oldState.level) else {
      throw .unsupportedFeatureLevel(oldState.level)
    }
    if revisionBump > 0 { try Self.checkRevision(of: oldState, adding: revisionBump) }
    summary = oldState.beginNewEpoch(at: wallClock, revisionBump: revisionBump)
    state = oldState
    oldState = ReplicatedState()
    formerMembership = membership
    self.position = position
  }

  /// Creates a seed that continues where etcd stopped, which leaves `importedState` empty.
  init(
    importing importedState: inout ReplicatedState,
    at position: LogPosition,
    wallClock: UInt64,
    revisionBump: UInt64
  ) throws(SeedError) {
    try Self.checkRevision(of: importedState, adding: revisionBump)
    summary = importedState.finishImport(at: wallClock, revisionBump: revisionBump)
    state = importedState
    importedState = ReplicatedState()
    self.position = position
  }

  /// The data from which the founder creates the new cluster.
  package var initialData: InitialData {
    var data = InitialData(state)
    // A later salvage may use the term as an upper bound on the epoch.
    data.position = LogPosition(term: max(position.term, Term(state.epoch)), index: position.index)
    data.formerMembership = formerMembership
    return data
  }

  /// Creates the journal of a new cluster that has a single member.
  ///
  /// - Parameters:
  ///   - member: The member, with an incarnation that no previous journal has used.
  ///   - cluster: The new cluster's ID.
  ///   - identity: A new, random identity.
  /// - Returns: The journal's initial contents.
  package func journal(
    of member: Member,
    in cluster: ClusterID,
    identity: ClusterIdentity
  ) -> JournalSeed {
    JournalSeed(
      of: JournalIdentity(cluster: cluster, node: member.id),
      incarnation: member.incarnation,
      SnapshotFileHeader(
        of: state,
        at: initialData.snapshot(members: [member], identity: identity).mark
      ),
      from: StateEncoder(of: state)
    )
  }

  /// Returns the progress after `byteCount` bytes of the seed's snapshot have been written.
  package func progress(afterWriting byteCount: Int) -> RestoreProgress {
    // The number of bytes that a snapshot stores alongside each key and value.
    let overhead: UInt64 = 51
    let estimate = Int(clamping: state.status.keyBytes + overhead * state.status.keys)
    return RestoreProgress("writing the new snapshot", byteCount, of: max(estimate, byteCount))
  }

  private static func checkRevision(
    of state: ReplicatedState,
    adding bump: UInt64
  ) throws(SeedError) {
    let (sum, overflows) = state.revision.rawValue.addingReportingOverflow(bump)
    let revision = overflows ? .max : sum
    guard revision <= ReplicatedState.maxInitialCounter else { throw .revisionTooHigh(revision) }
  }
}

/// The decoded contents of a backup file.
package struct BackupContent: Sendable {
  /// The program that wrote a file, and the file's format.
  package enum Kind: Sendable {
    case backup
    /// An etcd snapshot that Roost wrote, which holds everything that a backup does but history.
    case exportedSnapshot
    /// A snapshot that etcd wrote.
    case etcdSnapshot
  }

  package let kind: Kind
  /// The cluster that was backed up, or 0 if it was etcd.
  package let cluster: ClusterID
  package let header: SnapshotFileHeader
  package private(set) var state: ReplicatedState
  package let byteCount: Int
  /// Operator-facing descriptions of the damage and losses that a salvage found.
  package let salvageReport: [String]
  /// Operator-facing descriptions of the parts of an etcd snapshot that aren't imported as is.
  package let warnings: [String]

  /// Creates the content of an etcd snapshot, given the Roost cluster that wrote it, if any.
  package init(
    state: ReplicatedState,
    at position: LogPosition,
    of cluster: ClusterID?,
    byteCount: Int,
    warnings: [String]
  ) {
    let metadata = SnapshotMetadata(
      index: position.index,
      term: position.term,
      time: state.time,
      membership: .none
    )
    kind = cluster == nil ? .etcdSnapshot : .exportedSnapshot
    self.cluster = cluster ?? .zero
    header = SnapshotFileHeader(of: state, at: metadata)
    self.state = state
    self.byteCount = byteCount
    salvageReport = []
    self.warnings = warnings
  }

  /// Reads and verifies a backup file with the loader that a node uses.
  ///
  /// - Parameters:
  ///   - name: The file name.
  ///   - files: The directory that contains the file.
  ///   - machine: The state machine that receives the application's data.
  ///   - options: The progress handler, and whether to salvage a damaged file.
  /// - Throws: `JournalError` if the file is unreadable, corrupt, or incompatible.
  package init(
    of name: String,
    in files: any ReadableFiles,
    machine: any ReplicatedMachine = OpaqueMachine(),
    options: RestoreOptions = RestoreOptions()
  ) throws(JournalError) {
    let loader = StateLoader(machine: machine, options)
    kind = .backup
    warnings = []
    do throws(DiskError) { byteCount = try files.status(of: name).byteCount } catch {
      throw .disk(error)
    }
    if options.salvages {
      var salvage = Salvage(into: LogReplayer(loader, options))
      (cluster, header) = try salvage.readBackup(name, in: files)
      state = try salvage.takeState()
      salvageReport = salvage.report
    } else {
      var reader = try SnapshotReader(name, in: files, of: nil)
      state = try loader.loadAndVerify(&reader, in: files, options)
      cluster = reader.owner
      header = reader.header
      salvageReport = []
    }
  }

  /// Moves the state into a seed for a new cluster, so that it isn't held in memory twice.
  package mutating func takeSeed(
    wallClock: UInt64,
    revisionBump: UInt64 = 0
  ) throws(ClusterSeed.SeedError) -> ClusterSeed {
    let position = header.metadata.position
    let membership = header.metadata.membership
    guard kind != .etcdSnapshot else {
      return try ClusterSeed(
        importing: &state,
        at: position,
        wallClock: wallClock,
        revisionBump: revisionBump
      )
    }
    return try ClusterSeed(
      taking: &state,
      at: position,
      of: membership,
      wallClock: wallClock,
      revisionBump: revisionBump
    )
  }
}

extension StateLoader {
  /// Loads a snapshot and checks that the state matches the file's header.
  fileprivate func loadAndVerify(
    _ reader: inout SnapshotReader,
    in files: any ReadableFiles,
    _ options: RestoreOptions
  ) throws(JournalError) -> ReplicatedState {
    let name = reader.name
    let header = reader.header
    let byteCount = reader.fileByteCount
    var reason = "decoded state does not match the snapshot header"
    do throws(JournalError) {
      let state = try load(&reader, from: files) {
        options.progress(RestoreProgress("reading \(name)", $0, of: byteCount))
      }
      if state.stateHash == header.stateHash, state.appliedIndex <= header.index { return state }
    } catch .inconsistentData(let corruption) {
      reason = corruption.reason
    }
    throw .corruptSnapshot(Corruption(file: name, offset: reader.offset, reason: reason))
  }
}

/// The state of a surviving member, rebuilt for quorum recovery by applying its log, including any
/// uncommitted entries.
package struct SurvivingMember: Sendable {
  package let identity: JournalIdentity
  package private(set) var state: ReplicatedState
  /// The position of the last applied entry.
  package let last: LogPosition
  /// The membership as of ``last``.
  package let membership: Membership
  /// The problems detected while reading the journal, unless it was salvaged.
  package let findings: [RecoveryFinding]
  /// Operator-facing descriptions of the damage and losses that a salvage found.
  package let salvageReport: [String]

  /// Reads a journal without modifying it and applies its log.
  ///
  /// - Parameters:
  ///   - inspection: The journal to read.
  ///   - machine: The application's state machine, or `nil` to carry its data as opaque bytes.
  ///   - options: The memory budget and progress handler, and whether to salvage damaged files.
  /// - Throws: `JournalError` if the journal can't be read or applied.
  package init(
    reading inspection: JournalInspection,
    machine: (any ReplicatedMachine)? = nil,
    options: RestoreOptions = RestoreOptions()
  ) throws(JournalError) {
    let replayer = LogReplayer(StateLoader(machine: machine, options), options)
    var salvage = Salvage(into: replayer)
    if options.salvages {
      try salvage.readJournal(inspection)
      findings = []
    } else {
      findings = try inspection.replay(
        progress: { options.progress(RestoreProgress("reading \($0)")) },
        load: { reader throws(JournalError) in
          let state = try replayer.loader.loadAndVerify(&reader, in: inspection.files, options)
          replayer.start(from: state, at: reader.header.metadata)
        },
        apply: { replayer.apply($0) }
      )
    }
    identity = inspection.identity
    state = try salvage.takeState()
    last = replayer.last
    membership = replayer.membership
    salvageReport = salvage.report
  }

  /// The findings that affect the entries or the snapshot before them.
  package var damage: [RecoveryFinding] {
    findings.filter { finding in
      switch finding {
      case .corruptLog, .incompleteLog, .missingTail, .corruptSnapshot: true
      case .tornTail, .harmlessCorruption: false
      }
    }
  }

  /// Whether there is any ``damage``, in which case no seed can be created.
  package var isTruncated: Bool { !damage.isEmpty }

  /// Moves the state into a seed for a new cluster, so that it isn't held in memory twice.
  package mutating func takeSeed(
    wallClock: UInt64,
    revisionBump: UInt64 = 0
  ) throws(ClusterSeed.SeedError) -> ClusterSeed {
    guard !isTruncated else { throw .damaged(damage) }
    return try ClusterSeed(
      taking: &state,
      at: last,
      of: membership,
      wallClock: wallClock,
      revisionBump: revisionBump
    )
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
    case .damaged(let findings):
      "the data is damaged or incomplete: " + findings.map(\.cause).joined(separator: "; ")
    case .revisionTooHigh(let revision):
      """
      revision \(revision) exceeds the limit of \(ReplicatedState.maxInitialCounter); use a \
      smaller bump, or copy the keys into a new cluster instead
      """
    }
  }
}

extension RecoveryFinding {
  /// A description that omits the advice for a node that still has a leader.
  fileprivate var cause: String {
    switch self {
    case .corruptLog(let corruption, let lastIndex, _):
      "\(corruption), so the log ends at entry \(lastIndex)"
    case .incompleteLog(let last, let previousEnd):
      "the log ends at entry \(last) but once reached entry \(previousEnd.index)"
    case .corruptSnapshot(let corruption): "corrupt snapshot \(corruption)"
    case .missingTail, .tornTail, .harmlessCorruption: description
    }
  }
}

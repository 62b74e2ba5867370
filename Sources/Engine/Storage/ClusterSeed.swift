package import RoostBase
package import RoostJournal
package import RoostRaft
import RoostReplica
package import RoostStore
import RoostWire

/// What a new cluster begins with that takes over the data of another: from a backup, or from a member that has survived.
package struct ClusterSeed: Sendable {
  /// Why a state can't be taken over.
  package enum SeedError: Error, Equatable, Sendable {
    /// Its ids have room for so many restores and no more.
    case restoredTooOften
    /// The log holds what this program does not know.
    case newerLevel(FeatureLevel)
    case journal(JournalError)
  }

  /// The state as the new cluster has it: sessions and leases have ended, and all numbers are above those that were given before.
  package let state: ReplicatedState
  /// The last entry that is in it; the new log begins behind it.
  package let position: LogPosition

  /// Makes a seed of a state as it was after an entry.
  package init(_ old: ReplicatedState, at position: LogPosition) throws(SeedError) {
    guard old.canBeRestored else { throw .restoredTooOften }
    // An older version of the application's machine would drop the fields that it doesn't know.
    let supported = old.features.level.with(machine: old.machine?.version ?? 0)
    guard supported.covers(old.level) else { throw .newerLevel(old.level) }
    state = old.restoredInNewEpoch()
    self.position = position
  }

  /// The journal of a member of the new cluster.
  ///
  /// - Parameters:
  ///   - identity: Whose it is.
  ///   - incarnation: One that no journal had before.
  ///   - members: Who belongs to the new cluster; without them its founders agree on that first.
  /// - Returns: What the journal begins with.
  package func journal(
    of identity: JournalIdentity,
    incarnation: Incarnation,
    members: [Member] = []
  ) -> JournalSeed {
    let mark = SnapshotMetadata(
      index: position.index,
      term: position.term,
      time: state.time,
      membership: members.isEmpty ? .none : Membership(bootstrap: members)
    )
    let label = SnapshotFileHeader(mark: mark, stateHash: state.stateHash)
    let source = StateSource(writer: StateEncoder(of: state))
    return JournalSeed(of: identity, incarnation: incarnation, label, from: source)
  }
}

/// What a backup's file holds.
package struct BackupContent: Sendable {
  /// The cluster that it was taken of.
  package let cluster: ClusterID
  package let label: SnapshotFileHeader
  package let state: ReplicatedState
  package let byteCount: Int

  /// Reads a whole file, and makes its state as a restore would.
  ///
  /// - Parameters:
  ///   - name: The file's name.
  ///   - files: Where it lies.
  ///   - machine: The state machine that receives the application's data.
  ///   - progress: Is told again and again how many bytes were read.
  /// - Throws: If anything in it is not as it was written.
  package init(
    of name: String,
    in files: any ReadableFiles,
    machine: any ReplicatedMachine = OpaqueMachine(),
    progress: (Int) -> Void = { _ in }
  ) throws(JournalError) {
    var reader = RoostJournal.SnapshotFileReader(name, on: files, of: nil)
    var sink = StateSink(machine: machine)
    while let piece = try reader.nextPiece({ sink.begin($0) }) {
      try Self.mapDecodingError(reader, name) { () throws(WireError) in try sink.add(piece) }
      progress(reader.byteCount)
    }
    try Self.mapDecodingError(reader, name) { () throws(WireError) in try sink.finish() }
    guard let cluster = reader.owner, let label = reader.label, let state = sink.state,
      state.stateHash == label.stateHash, state.appliedIndex <= label.index
    else {
      let reason = "it holds another state than it says"
      throw .snapshotDamaged(Corruption(file: name, offset: 0, reason: reason))
    }
    self.cluster = cluster
    self.label = label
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
      throw .snapshotDamaged(Corruption(file: name, offset: reader.byteCount, reason: "\(error)"))
    }
  }

  /// What a new cluster begins with that takes this over.
  package func seed() throws(ClusterSeed.SeedError) -> ClusterSeed {
    try ClusterSeed(state, at: label.mark.position)
  }
}

/// What a member's directory holds when the majority of its cluster is lost: everything in its log, committed or not.
package struct SurvivingMember: Sendable {
  package let identity: JournalIdentity
  package let state: ReplicatedState
  /// The last entry of its log.
  package let last: LogPosition
  /// The members as the log knew them last.
  package let membership: Membership
  /// What is not as it was written.
  package let findings: [Finding]
  /// Whether something is missing behind ``last`` that was asked for.
  package let isTruncated: Bool

  /// Reads a journal without changing anything in it, and applies all of its log.
  ///
  /// - Parameters:
  ///   - inspection: The journal.
  ///   - machine: The application's state machine, or `nil` to carry its data as opaque bytes.
  ///   - end: Later entries do not count; nil: all do.
  ///   - progress: Is told the name of each file of the log before it is read.
  /// - Throws: If the journal can't be read.
  package init(
    reading inspection: JournalInspection,
    machine: (any ReplicatedMachine)? = nil,
    until end: ClusterTime? = nil,
    progress: @escaping (String) -> Void = { _ in }
  ) throws(JournalError) {
    let (recovered, _) = try inspection.check(forRescue: true, progress: progress)
    var state = try Self.state(in: recovered, of: inspection, machine ?? OpaqueMachine())
    var membership = recovered.snapshot?.label.mark.membership ?? .none
    var last = recovered.snapshot?.label.mark.position ?? .start
    var output = AppliedOutput()
    var reachesEnd = false
    for entry in recovered.entries where entry.index > last.index {
      if let end, entry.time > end {
        reachesEnd = true
        break
      }
      output.removeAll()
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
      state.apply(payload, at: entry.index, time: entry.time, into: &output)
      last = entry.position
    }
    identity = inspection.identity
    self.state = state
    self.membership = membership
    self.last = last
    findings = recovered.findings
    let isDamaged = recovered.findings.contains { finding in
      switch finding {
      case .damage, .incomplete, .missingTail: true
      case .tornTail, .snapshotDamaged, .harmless: false
      }
    }
    isTruncated = isDamaged && !reachesEnd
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

  /// What a new cluster begins with that takes this over.
  package func seed() throws(ClusterSeed.SeedError) -> ClusterSeed {
    try ClusterSeed(state, at: last)
  }
}

extension ClusterSeed.SeedError: CustomStringConvertible {
  /// The sentence for the operator.
  package var description: String {
    switch self {
    case .restoredTooOften:
      "the data was restored 255 times, and ids have no room for one more; write the keys into a new cluster instead"
    case .newerLevel(let level):
      "the data is of a newer program (log level \(level)); install that one here"
    case .journal(let error): "\(error)"
    }
  }
}

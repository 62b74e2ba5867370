import RoostBase
import RoostJournal
import RoostRaft
import RoostStorage
import RoostStore

/// Rebuilds a state from damaged files and describes what was lost.
struct Salvage {
  /// Operator-facing descriptions of the damage and of everything that was lost.
  private(set) var report: [String] = []
  /// Whether the state's epoch was lost, so that it must be estimated after the replay.
  private var isEpochUnknown = false
  /// The highest term in the log, which is known even if no entry follows a damaged snapshot.
  private var maxTerm = Term.zero
  /// Whether cached replies were lost, so that their requests could run again.
  private var areRepliesLost = false
  /// Whether authentication was off after a loss that may have included enabling it.
  private var isAuthUnknown = false
  private let replayer: LogReplayer
  private var snapshots: [LogIndex: SnapshotSalvage] = [:]

  init(into replayer: LogReplayer) { self.replayer = replayer }

  /// Salvages a backup file and returns its cluster and header.
  mutating func readBackup(
    _ name: String,
    in files: any ReadableFiles
  ) throws(JournalError) -> (cluster: ClusterID, header: SnapshotFileHeader) {
    let file = try check(name, in: files)
    guard let header = file.header, let cluster = file.owner else {
      let reason = "the file header is unreadable"
      throw .corruptSnapshot(Corruption(file: name, offset: 0, reason: reason))
    }
    snapshots[header.index] = file
    try load(header.index, from: name)
    return (cluster, header)
  }

  /// Salvages the snapshots and the log in a data directory.
  mutating func readJournal(_ inspection: JournalInspection) throws(JournalError) {
    let names = try inspection.snapshotFileNames()
    if let index = try chooseSnapshot(among: names, in: inspection), let name = names[index] {
      try load(index, from: name)
    }
    var log = LogSalvage(of: inspection, after: replayer.last.index)
    let startsEmpty = replayer.last == .start
    var hasLostEntries = false
    try log.run(progress: reportSegment) { entry in
      if entry.index.rawValue > replayer.last.index.rawValue + 1 { hasLostEntries = true }
      // Without authentication, the replay accepts user changes that the cluster may have denied.
      if hasLostEntries, !replayer.state.isAuthEnabled { isAuthUnknown = true }
      return replayer.apply(entry)
    }
    maxTerm = log.maxTerm
    if log.correctedBitCount > 0 {
      report.append("corrected \(log.correctedBitCount) flipped bits in the log")
    }
    report += log.lostRanges.map { "lost log entries \($0.lowerBound) through \($0.upperBound)" }
    if log.isTailDamaged {
      report.append("the end of the log is damaged; lost any entries after \(log.lastIndex)")
    }
    if let first = log.firstUncertainIndex {
      report.append("the lost entries may have replaced entries \(first) through \(log.lastIndex)")
    }
    if startsEmpty, log.lostRanges.first?.lowerBound == LogIndex(1) { isEpochUnknown = true }
    if log.isTailDamaged || !log.lostRanges.isEmpty {
      if !replayer.state.isAuthEnabled { isAuthUnknown = true }
      report.append("any changes to users, tokens, and permissions in those entries are lost too")
    }
    guard replayer.isIncomplete else { return }
    report.append(
      """
      later log entries were applied without the lost data, so conditional writes and counters may \
      have different results; \(replayer.failedRequestCount) of their requests were rejected
      """
    )
  }

  /// Removes and returns the replayer's state, with safe values for the settings that were lost.
  mutating func takeState() throws(JournalError) -> ReplicatedState {
    var state = try replayer.takeState()
    // Every restore is followed by an election, so the term is an upper bound on the epoch. Leave
    // room for the epoch of this restore.
    let term = max(maxTerm, replayer.last.term)
    if isEpochUnknown { state.replaceLostEpoch(with: min(term.rawValue, 254)) }
    if areRepliesLost { state.expireOneShotRequests() }
    guard isAuthUnknown else { return state }
    state.denyAccess()
    report.append(
      """
      the lost data may have restricted access, so authentication is on and there are no users. \
      After the node starts, run 'kvctl --endpoints unix:DATA_DIR/admin.socket auth enable' to \
      create an admin token, or 'auth disable' to allow all clients
      """
    )
    return state
  }

  private func reportSegment(_ name: String) {
    replayer.options.progress(RestoreProgress("reading \(name)"))
  }

  /// Returns the snapshot to start from, or `nil` to start from an empty state.
  ///
  /// If the newest snapshot is damaged, an older one is better only if the log bridges the two.
  private mutating func chooseSnapshot(
    among names: [LogIndex: String],
    in inspection: JournalInspection
  ) throws(JournalError) -> LogIndex? {
    guard let newest = names.keys.max() else { return nil }
    if try isIntact(newest, names, inspection) { return newest }
    for index in names.keys.sorted(by: >).dropFirst() + [.zero] {
      var log = LogSalvage(of: inspection, after: index)
      try log.run(progress: reportSegment) { $0.index <= newest }
      // The log can't bridge an even older snapshot either.
      guard log.lastIndex >= newest, log.lostRanges.allSatisfy({ $0.lowerBound > newest }) else {
        break
      }
      if index > .zero, try !isIntact(index, names, inspection) { continue }
      report.append("snapshot \(newest) is damaged, but was rebuilt completely from the log")
      return index == .zero ? nil : index
    }
    return newest
  }

  /// Opens a snapshot and returns whether it is fully readable.
  private mutating func isIntact(
    _ index: LogIndex,
    _ names: [LogIndex: String],
    _ inspection: JournalInspection
  ) throws(JournalError) -> Bool {
    guard let name = names[index] else { return false }
    let file = try check(name, in: inspection.files)
    snapshots[index] = file
    return file.isComplete && file.header != nil
  }

  private mutating func check(
    _ name: String,
    in files: any ReadableFiles
  ) throws(JournalError) -> SnapshotSalvage {
    let progress = replayer.options.progress
    let didRead = { progress(RestoreProgress("checking \(name)", $0, of: $1)) }
    var file = try SnapshotSalvage(name, in: files, correctsChunks: true, progress: didRead)
    if file.hasCorrectedChunks, !Self.matchesFinalHash(file) {
      file = try SnapshotSalvage(name, in: files, correctsChunks: false, progress: didRead)
    }
    if file.correctedBitCount > 0 {
      report.append("corrected \(file.correctedBitCount) flipped bits in \(name)")
    }
    if !file.isComplete || file.header == nil { report.append("\(name) is corrupt") }
    return file
  }

  /// Returns whether an encoded state matches the hash in its last eight bytes.
  ///
  /// The state hash alone can't confirm a correction. It is built from each key's CRC, so it
  /// accepts a wrong correction in the same value as the damage, and it omits the users and leases.
  private static func matchesFinalHash(_ file: SnapshotSalvage) -> Bool {
    guard file.isComplete else { return false }
    var hash = StreamHash()
    var unhashed = [UInt8]()
    for chunk in file.validChunks {
      guard let content = file.read(chunk) else { return false }
      let bytes = unhashed + content
      hash.update(with: bytes.span.extracting(droppingLast: 8))
      unhashed = bytes.suffix(8)
    }
    var expected: [UInt8] = []
    expected.append(littleEndian: hash.value)
    return unhashed == expected
  }

  /// Returns the state hash and epoch from a file's header, or else from the end of its state.
  private static func summary(of file: SnapshotSalvage) -> (stateHash: UInt64, epoch: UInt64)? {
    file.header.map { ($0.stateHash, $0.epoch) }
      ?? file.validChunks.last.flatMap(file.read).flatMap(StateSalvager.summary(inLastChunk:))
  }

  /// Starts the replayer from an opened snapshot.
  private mutating func load(_ index: LogIndex, from name: String) throws(JournalError) {
    guard let file = snapshots[index] else { preconditionFailure("snapshot is not open") }
    let loader = replayer.loader
    let metadata =
      file.header?.metadata
      ?? SnapshotMetadata(index: index, term: Term(1), time: .zero, membership: .none)
    // An exact load keeps the history, on which the results of later entries can depend.
    if file.isComplete, file.header != nil {
      var decoder = loader.makeDecoder()
      do throws(JournalError) {
        try forEachChunk(of: file, name) { chunk, _ throws(WireError) in try decoder.add(chunk) }
        let state = try StateLoader.mapDecodingError { () throws(WireError) in try decoder.finish()
        }
        return replayer.start(from: state, at: metadata)
      } catch .inconsistentData(let corruption) {
        report.append("\(name) is inconsistent: \(corruption.reason)")
      }
    }
    // The state's own header, which has its exact size, may be among the lost chunks.
    if let reason = loader.budget.shortage(for: UInt64(file.fileByteCount)) {
      throw .unusableState(reason)
    }
    let summary = Self.summary(of: file)
    var salvager = StateSalvager(
      machine: loader.machine,
      budget: loader.budget,
      stateHash: summary?.stateHash
    )
    try forEachChunk(of: file, name) { chunk, offset throws(WireError) in
      try salvager.add(chunk, at: offset)
    }
    let (state, losses) = try StateLoader.mapDecodingError { () throws(WireError) in
      try salvager.finish(time: metadata.time, epoch: summary?.epoch)
    }
    report += losses.descriptions
    isEpochUnknown = losses.isHeaderLost && summary == nil
    areRepliesLost = losses.areRepliesLost
    isAuthUnknown = losses.areUsersLost
    replayer.start(from: state, at: metadata)
    replayer.isIncomplete = true
  }

  private func forEachChunk(
    of file: SnapshotSalvage,
    _ name: String,
    _ body: ([UInt8], _ offset: Int) throws(WireError) -> Void
  ) throws(JournalError) {
    for chunk in file.validChunks {
      let offset = chunk.offset
      replayer.options.progress(RestoreProgress("reading \(name)", offset, of: file.fileByteCount))
      guard let content = file.read(chunk) else { continue }
      try StateLoader.mapDecodingError { () throws(WireError) in try body(content, offset) }
    }
  }
}

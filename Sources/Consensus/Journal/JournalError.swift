package import RoostBase
package import RoostRaft

/// An error that prevents a journal from being opened.
///
/// Failed log writes are deliberately excluded. They leave the on-disk state unknown, so they
/// terminate the process instead (see ``Journal/poll()``).
package enum JournalError: Error, Equatable, Sendable {
  case disk(DiskError)
  /// The directory or one of its segments belongs to a different node or cluster.
  case ownerMismatch(file: String, owner: JournalIdentity)
  case newerFormat(version: UInt32)
  /// The identity file is corrupt.
  case corruptIdentity(file: String)
  /// The directory is a copy, so it may lack votes and entries that the original recorded later.
  case copiedDirectory
  /// The directory contains a log but no identity file.
  case identityMissing
  /// A restore or quorum recovery was interrupted while replacing the journal.
  case replacementInterrupted
  /// A segment's file name doesn't match the number in its header.
  case misnamedSegment(file: String, actualNumber: UInt64)
  /// A snapshot failed validation.
  case corruptSnapshot(Corruption)
  /// The files are intact, but this binary can't load or convert the state in them.
  case unusableState(String)
  /// Records with valid checksums are inconsistent, which indicates a bug or tampering.
  case inconsistentData(Corruption)
  /// Corruption may have destroyed the only record of a vote or an acknowledged entry.
  case unrecoverableCorruption(Corruption)
}

/// The location and description of corrupt data in a file.
package struct Corruption: Equatable, Hashable, Sendable {
  package let file: String
  package let offset: Int
  package let reason: String

  package init(file: String, offset: Int, reason: String) {
    self.file = file
    self.offset = offset
    self.reason = reason
  }
}

extension Corruption: CustomStringConvertible {
  package var description: String { "\(file) at byte \(offset): \(reason)" }
}

extension JournalError: CustomStringConvertible {
  /// An operator-facing message that describes the problem and how to fix it.
  package var description: String {
    switch self {
    case .disk(let error):
      "\(error)"
    case .ownerMismatch(let file, let owner):
      """
      \(file) belongs to node \(owner.node) of cluster \(owner.cluster); \
      check the configured data directory and node ID
      """
    case .newerFormat(let version):
      """
      unsupported data directory format \(version) (maximum: \(JournalIdentity.version)); \
      use the newer release that wrote it
      """
    case .corruptIdentity(let file):
      """
      \(file) is corrupt, so the owner of the data directory is unknown; \
      \(Self.replacementAdvice)
      """
    case .copiedDirectory:
      """
      the data directory is a copy and may lack later votes and acknowledged writes, which could \
      cause cluster-wide data loss; \(Self.replacementAdvice)
      """
    case .identityMissing:
      """
      the data directory has a log but no 'identity' file; restore it from the original \
      directory, or, \(Self.replacementAdvice)
      """
    case .replacementInterrupted:
      "a restore or quorum recovery was interrupted; run the same command again to resume it"
    case .misnamedSegment(let file, let actualNumber):
      "\(file) is a misnamed copy of segment \(actualNumber); move it out of the data directory"
    case .corruptSnapshot(let corruption):
      "the snapshot is corrupt: \(corruption); restart the node to recover without it"
    case .unusableState(let reason): reason
    case .inconsistentData(let corruption):
      """
      \(corruption); the checksums are valid, so this is a bug in Roost. Please report it. \
      Then, \(Self.replacementAdvice)
      """
    case .unrecoverableCorruption(let corruption):
      """
      \(corruption); the only record of a vote or an acknowledged write may be lost. \
      Nothing was changed. If you have the original file, put it back and restart. Otherwise \
      this node must not vote again: \(Self.replacementAdvice)
      """
    }
  }

  private static let replacementAdvice = """
    if the other members have a quorum, move the directory aside, restart the node, and run kvctl \
    member replace ID
    """
}

/// A nonfatal problem detected during recovery.
package enum RecoveryFinding: Equatable, Sendable {
  /// The last write is incomplete, as happens if the node crashes before acknowledging it.
  case tornTail(file: String, offset: Int, afterIndex: LogIndex)
  /// Acknowledged entries are corrupt, so the log was truncated and must be repaired by the leader.
  case corruptLog(Corruption, keptThrough: LogIndex, previousEnd: LogPosition)
  /// An earlier start truncated a corrupt log, which hasn't been repaired yet.
  case incompleteLog(last: LogIndex, previousEnd: LogPosition)
  /// The newest segments are missing.
  ///
  /// They may have held the latest vote, so this is an error in a normal startup. It is tolerated
  /// only if the vote won't be used, as in quorum recovery (`kvd --force-new-cluster`).
  case missingTail(Corruption)
  /// A snapshot is corrupt, so the node falls back to an older one or needs one from the leader.
  case corruptSnapshot(Corruption)
  /// Redundant or unused data is corrupt.
  case harmlessCorruption(Corruption)
}

extension RecoveryFinding: CustomStringConvertible {
  private static let singleNodeAdvice =
    "A single node needs a backup or a salvage; see Docs/operations/STORAGE.md#damaged-files"

  package var description: String {
    switch self {
    case .tornTail(let file, let offset, let index):
      """
      torn tail truncated at \(file) byte \(offset), after entry \(index): \
      either a crash interrupted the last write before it was acknowledged, or the disk lost part \
      of it and no later write confirms it
      """
    case .corruptLog(let corruption, let lastValidIndex, .start):
      """
      log corruption: \(corruption). Entries through \(lastValidIndex) are intact, and the log has \
      no record of later ones
      """
    case .corruptLog(let corruption, let lastValidIndex, let previousEnd):
      """
      log corruption: \(corruption). Entries through \(lastValidIndex) are intact, but the log \
      once reached entry \(previousEnd.index) of term \(previousEnd.term). Until a \
      leader repairs it, this node will not campaign and votes only for candidates that are at \
      least that up to date. If a file is missing, put it back and restart; nothing has been \
      deleted. \(Self.singleNodeAdvice)
      """
    case .missingTail(let corruption):
      "\(corruption), so acknowledged writes may be missing"
    case .incompleteLog(let last, let previousEnd):
      """
      the log is incomplete: it ends at entry \(last) but once reached entry \
      \(previousEnd.index), so acknowledged writes may be missing. A leader repairs it \
      automatically; without one, put back the missing or corrupt files and restart. \
      \(Self.singleNodeAdvice)
      """
    case .corruptSnapshot(let corruption):
      "ignoring corrupt snapshot: \(corruption)"
    case .harmlessCorruption(let corruption):
      "harmless corruption: \(corruption)"
    }
  }
}

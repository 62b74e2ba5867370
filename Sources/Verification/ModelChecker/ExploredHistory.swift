import RoostRaft

/// History variables that record the cluster's observable results and the event budgets used so
/// far.
///
/// Only the checker can see this state.
struct ExploredHistory: Hashable {
  /// The longest log that any node has considered committed.
  var committed: ExploredLogs.ID = 0
  /// The term in which each entry of `committed` was committed.
  var commitTerms: [UInt8] = []
  /// A bit set of the terms that have had a leader.
  var termsWithLeader: UInt64 = 0
  /// The global commit index at the start of each read, or `nil` once the read completes.
  var minReadIndexes: [UInt8?] = []

  var crashes: UInt8 = 0
  var duplicates: UInt8 = 0
  var stepDowns: UInt8 = 0
  var changes: UInt8 = 0
  var transfers: UInt8 = 0
  var snapshots: UInt8 = 0
  var journalLosses: UInt8 = 0
  var corruptions: UInt8 = 0

  /// The budget that an event consumes.
  enum Cost: Hashable {
    case free, crash, duplicate, stepDown, change, transfer, snapshot, journalLoss, corruption
    case read(Int)
  }

  /// Charges an event to its budget, or returns `false` if the budget is exhausted.
  mutating func charge(_ cost: Cost, in model: ExplorationModel) -> Bool {
    switch cost {
    case .free: return true
    case .crash: return Self.increment(&crashes, upTo: model.crashLimit)
    case .duplicate: return Self.increment(&duplicates, upTo: model.duplicateLimit)
    case .stepDown: return Self.increment(&stepDowns, upTo: model.stepDownLimit)
    case .change: return Self.increment(&changes, upTo: 1)
    case .transfer: return Self.increment(&transfers, upTo: model.transferLimit)
    case .snapshot: return Self.increment(&snapshots, upTo: model.snapshotLimit)
    case .journalLoss: return Self.increment(&journalLosses, upTo: model.journalLossLimit)
    case .corruption: return Self.increment(&corruptions, upTo: model.corruptionLimit)
    case .read(let readID):
      guard minReadIndexes.count + 1 == readID else { return false }
      minReadIndexes.append(UInt8(commitTerms.count))
      return true
    }
  }

  private static func increment(_ counter: inout UInt8, upTo limit: Int) -> Bool {
    // Don't count unlimited events, since the counter would distinguish otherwise equal states.
    guard limit < .max else { return true }
    guard Int(counter) < limit else { return false }
    counter += 1
    return true
  }
}

extension ExploredMove {
  var cost: ExploredHistory.Cost {
    switch self {
    case .crash: .crash
    case .stepDown: .stepDown
    case .change: .change
    case .transfer: .transfer
    case .snapshot: .snapshot
    case .loseJournal: .journalLoss
    case .corruptLog: .corruption
    case .read(let id): .read(Int(id.rawValue))
    case .sync, .timeout, .heartbeat, .propose, .retryReads, .snapshotChecked: .free
    }
  }
}

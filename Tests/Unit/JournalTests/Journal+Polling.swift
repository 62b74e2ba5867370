import RoostBase
import RoostJournal
import RoostRaft

/// The events or the error that one poll of a journal returned.
struct PollSummary {
  var durableTicket: UInt64?
  var saveFailure: String?
  var rejectedSnapshot: SnapshotDescriptor?
  var rejectionReason: DiskError?
  var logReads: [(request: EntryRead, found: EntryReadResult?)] = []
  var snapshotReads: [(request: SnapshotRead, bytes: [UInt8]?)] = []
  var loadResult: (snapshot: SnapshotDescriptor, sink: any SnapshotSink)?
  var loadFailure: JournalError?
  var damagedFiles: [Corruption] = []
  var repairedFiles: [String] = []
  var failure: DiskError?

  fileprivate mutating func add(_ event: JournalEvent) {
    switch event {
    case .persisted(let ticket): durableTicket = ticket
    case .saveFailed(let reason): saveFailure = "\(reason)"
    case .rejected(let snapshot, let error):
      rejectedSnapshot = snapshot
      rejectionReason = error
    case .readEntries(let request, let found): logReads.append((request, found))
    case .readSnapshot(let request, let bytes): snapshotReads.append((request, bytes))
    case .loaded(let snapshot, .success(let sink)): loadResult = (snapshot, sink)
    case .loaded(_, .failure(let error)): loadFailure = error
    case .damaged(let corruption): damagedFiles.append(corruption)
    case .repaired(let file): repairedFiles.append(file)
    case .saved, .wroteChunk, .received, .finished: break
    }
  }
}

extension Journal {
  func pollSummary() -> PollSummary {
    var summary = PollSummary()
    do {
      for event in try poll() { summary.add(event) }
    } catch {
      summary.failure = error
    }
    return summary
  }
}

extension EntryRead {
  init(_ range: ClosedRange<LogIndex>, byteLimit: Int) {
    let first = range.lowerBound
    let last = range.upperBound
    self.init(follower: NodeID(5), first: first, last: last, byteLimit: byteLimit)
  }
}

extension SnapshotRead {
  init(_ snapshot: SnapshotDescriptor, at offset: UInt64, byteCount: Int) {
    self.init(follower: NodeID(5), snapshot: snapshot, offset: offset, byteCount: byteCount)
  }
}

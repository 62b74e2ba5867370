import RoostBase
import RoostRaft
import RoostReplica
import RoostStore

/// Connects the embedding application's requests and its ``MachineMonitor`` to the replica.
///
/// This type must be accessed only from the event loop thread.
struct ApplicationBridge {
  typealias SnapshotResult = AsyncThrowingStream<UInt64, any Error>

  /// The monitor of the application's state machine, or `nil` if there is none.
  let monitor: MachineMonitor?
  private let events: NodeEventBroadcaster
  private var snapshotWaiters: [(index: LogIndex, result: SnapshotResult.Continuation)] = []
  /// The entry that the node will halt before or is halted before, or `nil` once it is applied.
  private var haltIndex: LogIndex?
  private var isHaltReported = false

  init(_ replica: Replica, _ events: NodeEventBroadcaster) {
    monitor = replica.state.machine?.observer as? MachineMonitor
    self.events = events
    haltIndex = monitor?.recorder.haltIndex
  }

  /// Whether ``didFinishTurn(of:)`` has anything to check.
  var isWaiting: Bool { !snapshotWaiters.isEmpty || haltIndex != nil }

  /// Returns a stream that yields the index of a snapshot that includes every applied entry.
  mutating func saveSnapshot(of replica: inout Replica) -> SnapshotResult {
    let (stream, result) = SnapshotResult.makeStream()
    if replica.snapshotIndex < replica.applied { replica.requestSnapshot() }
    snapshotWaiters.append((replica.applied, result))
    return stream
  }

  mutating func observe(_ completion: StorageCompletion) {
    switch completion {
    case .saveFailed(let reason): failSnapshots(.storage("cannot save a snapshot: \(reason)"))
    case .loaded(let snapshot, _):
      let reason = "missed commands through log entry \(snapshot.metadata.index): loaded a snapshot"
      monitor?.finishSubscribers(throwing: .missedCommands(reason))
    default: break
    }
  }

  mutating func didFinishTurn(of replica: Replica) {
    let saved = replica.snapshotIndex
    for waiter in snapshotWaiters where waiter.index <= saved {
      waiter.result.yield(saved.rawValue)
      waiter.result.finish()
    }
    snapshotWaiters.removeAll { $0.index <= saved }
    if !snapshotWaiters.isEmpty, let reason = replica.snapshotObstacle {
      failSnapshots(.storage("cannot save a snapshot: \(reason)"))
    }
    reportHalt(of: replica)
  }

  private mutating func reportHalt(of replica: Replica) {
    guard let index = haltIndex else { return }
    if replica.applied >= index {
      if isHaltReported { events.send(.resumed) }
      haltIndex = nil
    } else if !isHaltReported, replica.haltedEntry != nil {
      isHaltReported = true
      events.send(.halted(entry: index.rawValue))
    }
  }

  mutating func close() {
    failSnapshots(.stopped)
    monitor?.finishSubscribers(throwing: nil)
    monitor?.recorder.close()
  }

  private mutating func failSnapshots(_ error: NodeError) {
    for waiter in snapshotWaiters { waiter.result.finish(throwing: error) }
    snapshotWaiters = []
  }
}

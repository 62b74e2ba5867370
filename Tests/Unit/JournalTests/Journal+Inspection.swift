import RoostRaft
import RoostSimulation

@testable import RoostJournal

extension Journal {
  /// The newest complete and verified snapshot.
  var newestSnapshot: StoredSnapshot? { snapshots.newest }

  /// Whether a local snapshot is being saved.
  var isSavingSnapshot: Bool { snapshots.isSaving }

  /// Returns whether the given snapshot is being received.
  func isReceiving(_ descriptor: SnapshotDescriptor) -> Bool {
    snapshots.receiving?.descriptor == descriptor
  }
}

extension SimulatedDisk {
  /// The number of unsynced changes that a crash could independently keep or lose.
  var unsyncedChangeCount: Int {
    var count = 0
    copy().crash {
      count += 1
      return true
    }
    return count
  }
}

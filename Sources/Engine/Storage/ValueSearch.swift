import RoostJournal
import RoostReplica
import RoostStore

/// Looks for the values in a snapshot's file, one piece at a time, beside everything else.
struct ValueSearch: DiskWork {
  let sought: SoughtValues
  private var walk: SnapshotWalk
  private var finder: ValueFinder
  private var found: FoundValues?

  init(for sought: SoughtValues, _ walk: SnapshotWalk, shortest: Int) {
    self.sought = sought
    self.walk = walk
    finder = ValueFinder(shortest: shortest, withValues: sought.comeBack)
  }

  var takesLong: Bool { true }

  /// Whether nothing more will be found.
  private(set) var isOver = false

  /// The file, for whoever leaves values to it.
  var content: SnapshotContent? { walk.content }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    // Pieces that can't be read, or make no sense, only mean that values stay in memory.
    guard let piece = walk.nextPiece(from: files), let values = try? finder.add(piece) else {
      isOver = true
      return nil
    }
    found = values
    isOver = finder.isOver
    return nil
  }

  /// What the last piece held; nil if there was none.
  mutating func takeFound() -> FoundValues? { found.take() }
}

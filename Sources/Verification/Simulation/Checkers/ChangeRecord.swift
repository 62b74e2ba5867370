import RoostBase
import RoostStore
import RoostWire

/// The history of all key changes in log order, used to verify watches and historical reads.
///
/// The changes come from a watch on all keys of the oracle, the checker's reference state machine.
/// Each change is validated against the key's previous state to detect missing and duplicate
/// changes.
struct ChangeRecord {
  private var table: WatchTable
  private var output = WatchOutput()
  private static let id = WatcherID(connection: 1, watch: 1)
  /// Whether a transaction may delete a key and create it again, which appears as a single change.
  var allowsRecreation = false
  /// All changes in revision order.
  private(set) var changes: [WatchEvent.Change] = []
  /// The indices into ``changes`` for each key.
  private var indicesByKey: [[UInt8]: [Int]] = [:]

  /// Creates a record for a state that already contains `entries`.
  init(observing state: ReplicatedState, containing entries: [KeyValue] = []) {
    for entry in entries.sorted(by: { $0.modified < $1.modified }) {
      indicesByKey[entry.key] = [changes.count]
      changes.append(WatchEvent.Change(isRemoval: false, entry: entry))
    }
    table = WatchTable(state: state)
    let request = WatchRequest(watch: 1, range: .all)
    _ = try? table.start(request, as: Self.id, by: .owner, on: state)
  }

  /// Records the changes made by the last applied entry.
  ///
  /// Returns the index of the first new change, along with a description of the violation if one
  /// was found.
  mutating func recordChanges(_ state: ReplicatedState) -> (first: Int, problem: String?) {
    let first = changes.count
    // The table limits the bytes in flight, so a large entry takes several rounds.
    repeat {
      output.removeAll()
      table.advance(on: state, steps: 1 << 30, syncedSteps: 1 << 30, into: &output)
      if let problem = recordEvents() { return (first, problem) }
    } while !output.events.isEmpty
    return (first, nil)
  }

  private mutating func recordEvents() -> String? {
    for (_, _, range) in output.events {
      table.didSend(range.count, on: Self.id.connection)
      guard case .watch(let event)? = try? Event(decodingAll: [UInt8](output.bytes[range])) else {
        return "failed to decode a watch event"
      }
      if event.compactedBelow != nil { return "compaction canceled an up-to-date watch" }
      for change in event.changes {
        if let problem = add(change) { return problem }
      }
    }
    return nil
  }

  private mutating func add(_ change: WatchEvent.Change) -> String? {
    let entry = change.entry
    let previous = latest(entry.key)
    let lastRevision = changes.last?.entry.modified ?? .zero
    guard entry.modified >= lastRevision else {
      return "\(change.traceDescription) is out of order: it follows revision \(lastRevision)"
    }
    if change.isRemoval {
      guard previous != nil else { return "\(change.traceDescription): key did not exist" }
    } else if !allowsRecreation || entry.version != 1 || entry.created != entry.modified {
      let version = (previous?.version ?? 0) + 1
      guard entry.version == version else {
        return "\(change.traceDescription) has version \(entry.version), expected \(version)"
      }
      guard entry.created == previous?.created ?? entry.modified else {
        return "\(change.traceDescription) has the wrong creation revision \(entry.created)"
      }
    }
    indicesByKey[entry.key, default: []].append(changes.count)
    changes.append(change)
    return nil
  }

  private func latest(_ key: [UInt8]) -> KeyValue? {
    guard let index = indicesByKey[key]?.last, !changes[index].isRemoval else { return nil }
    return changes[index].entry
  }

  /// Returns the key's entry before the change at `index`, or `nil` if the key didn't exist.
  func entry(before index: Int) -> KeyValue? {
    let keyIndices = indicesByKey[changes[index].entry.key] ?? []
    guard let previousIndex = keyIndices.last(where: { $0 < index }),
      !changes[previousIndex].isRemoval
    else {
      return nil
    }
    return changes[previousIndex].entry
  }

  /// Returns the key's entry at `revision`, or `nil` if the key didn't exist.
  func entry(of key: [UInt8], at revision: Revision) -> KeyValue? {
    let keyIndices = indicesByKey[key] ?? []
    let count = keyIndices.partitionPoint { changes[$0].entry.modified <= revision }
    guard count > 0, !changes[keyIndices[count - 1]].isRemoval else { return nil }
    return changes[keyIndices[count - 1]].entry
  }

  /// Returns the entries in `range` at `revision`, sorted by key.
  func entries(in range: KeyRange, at revision: Revision) -> [KeyValue] {
    indicesByKey.keys.filter { range.contains($0) }
      .sorted { $0.lexicographicallyPrecedes($1) }
      .compactMap { entry(of: $0, at: revision) }
  }

  /// Returns the entries in `range` at a step of a transaction, sorted by key.
  func entries(in range: KeyRange, at point: ReadPoint) -> [KeyValue] {
    var result = entries(in: range, at: point.revision)
    guard point.changeCount > 0 else { return result }
    let next = Revision(point.revision.rawValue + 1)
    for change in changes.filter({ $0.entry.modified == next }).prefix(Int(point.changeCount)) {
      result.removeAll { $0.key == change.entry.key }
      if !change.isRemoval, range.contains(change.entry.key) { result.append(change.entry) }
    }
    return result.sorted { $0.key.lexicographicallyPrecedes($1.key) }
  }
}

extension WatchEvent.Change {
  var traceDescription: String {
    "\(isRemoval ? "removal" : "change") of \(text(entry.key)) at \(entry.modified)"
  }

  /// Returns whether both values describe the same change.
  func matches(_ other: WatchEvent.Change) -> Bool {
    guard isRemoval == other.isRemoval, entry.key == other.entry.key,
      entry.modified == other.entry.modified
    else { return false }
    return isRemoval || entry == other.entry
  }
}

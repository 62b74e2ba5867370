import RoostBase
import RoostWire

/// Checks one watch's responses, across its streams, against the guarantees that etcd documents.
struct EtcdWatchChecker {
  /// A property of watches, of which the first six have their names from etcd's documentation.
  enum Guarantee: String {
    /// Events are in revision order.
    case ordered
    /// No event appears twice.
    case unique
    /// No event is skipped or invented.
    case reliable
    /// A response has all of a revision's events or none.
    case atomic
    /// A watch from a given revision continues with exactly that revision.
    case resumable
    /// A progress notification follows every event up to its revision, and no later one.
    case bookmarkable
    /// An event has the key's previous entry if the watch asked for it, and otherwise none.
    case previousValue = "previous value"
    /// A put has its own revision as the creation revision only if the key didn't exist.
    case creation
    /// An event is in the watch's range, and of a type that the watch doesn't exclude.
    case filter
  }

  typealias Violation = (guarantee: Guarantee, problem: String)

  /// Whether the watch was requested from a revision, and has received nothing since.
  var isResuming = false
  private var lastEventRevision = Revision.zero
  private var bookmark = Revision.zero
  private var receivedKeys: [Revision: Set<[UInt8]>] = [:]

  /// Checks a response that has events, and advances `watch` past them.
  mutating func check(
    _ changes: [WatchEvent.Change],
    of watch: inout RecordedWatch,
    in record: ChangeRecord
  ) -> Violation? {
    for change in changes {
      if let guarantee = checkOrder(of: change) ?? Self.checkContents(of: change, watch, record) {
        return (guarantee, "received \(change.traceDescription) \(position)")
      }
      lastEventRevision = change.entry.modified
    }
    for change in changes {
      if let problem = watch.didReceive([change], through: nil, in: record) {
        return (isResuming ? .resumable : .reliable, problem)
      }
      isResuming = false
    }
    return watch.didReceive([], through: lastEventRevision, in: record).map { (.atomic, $0) }
  }

  /// Checks a progress notification, and advances `watch` to its revision.
  mutating func check(
    progress revision: Revision,
    of watch: inout RecordedWatch,
    in record: ChangeRecord
  ) -> Violation? {
    guard revision >= max(lastEventRevision, bookmark) else {
      return (.bookmarkable, "received progress \(revision) \(position)")
    }
    bookmark = revision
    isResuming = false
    return watch.didReceive([], through: revision, in: record).map { (.bookmarkable, $0) }
  }

  private var position: String { "after an event at \(lastEventRevision) and progress \(bookmark)" }

  private mutating func checkOrder(of change: WatchEvent.Change) -> Guarantee? {
    let revision = change.entry.modified
    guard receivedKeys[revision, default: []].insert(change.entry.key).inserted else {
      return .unique
    }
    guard revision >= lastEventRevision else { return .ordered }
    return revision > bookmark ? nil : .bookmarkable
  }

  private static func checkContents(
    of change: WatchEvent.Change,
    _ watch: RecordedWatch,
    _ record: ChangeRecord
  ) -> Guarantee? {
    guard watch.matches(change) else { return .filter }
    let entry = change.entry
    let previous = record.entry(of: entry.key, at: Revision(max(entry.modified.rawValue, 1) - 1))
    guard change.previous == (watch.request.wantsPrevious ? previous : nil) else {
      return .previousValue
    }
    return change.isRemoval || (entry.created == entry.modified) == (previous == nil)
      ? nil : .creation
  }
}

import RoostBase
import RoostWire

/// The validated state that a range read sees: the latest, a revision, or a `ReadPoint`.
struct KeyspaceView {
  let revision: Revision
  var isLatest = false
  var changeCount: UInt64 = 0
  /// The position of the first change that the view excludes, or `nil` if `changeCount` is 0.
  var firstHiddenChange: UInt64?

  /// Returns whether a query can be answered without visiting any keys.
  func needsNoScan(for query: RangeQuery) -> Bool {
    isLatest && query.countOnly && query.filter == nil
  }
}

extension MVCCStore {
  /// Returns the key's version in a historical view, or `nil` if the key didn't exist.
  func version(of newest: KeyRecord, in view: KeyspaceView, _ work: inout WorkBudget) -> KeyRecord?
  {
    guard let hidden = view.firstHiddenChange else {
      return version(of: newest, at: view.revision, &work)
    }
    guard let later = changes.version(of: newest, at: view.revision.next, &work) else {
      return nil
    }
    let isVisible = later.modified <= view.revision || later.position < hidden
    let record = isVisible ? later : changes[later.position].previous
    return record?.isTombstone == true ? nil : record
  }
}

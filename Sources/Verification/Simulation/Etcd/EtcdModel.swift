import RoostBase
import RoostWire

/// A KV call as observed by a simulated etcd client.
struct RecordedEtcdCall {
  enum Outcome {
    /// The response, with the revision in its header.
    case replied(EtcdKVResult, at: Revision)
    /// An error that implies that the call had no effect.
    case rejected(String)
    case unknown
  }

  let client: Int
  let request: EtcdKVRequest
  /// The value of the request's puts, which no other call writes.
  let value: [UInt8]
  /// The highest revision that any client had observed when the call started.
  let knownRevision: Revision
  var outcome = Outcome.unknown
}

/// A reference model of one etcd KV call, which runs on the recorded state at a revision.
struct EtcdModel {
  private let record: ChangeRecord
  private let base: Revision
  /// The call's changes so far, all of which have the revision after ``base``.
  private var changes: [WatchEvent.Change] = []

  /// Returns the first call that contradicts the record, as a violation.
  ///
  /// A write must be the only cause of its revision and follow every revision that was observed
  /// before it started. A read must match the state at a revision no older than those. Together,
  /// these conditions imply that the calls are linearizable.
  static func check(_ calls: [RecordedEtcdCall], against record: ChangeRecord) -> String? {
    var revisionsByValue: [[UInt8]: Set<Revision>] = [:]
    for change in record.changes where !change.isRemoval {
      revisionsByValue[change.entry.value, default: []].insert(change.entry.modified)
    }
    for call in calls {
      let revisions = revisionsByValue[call.value, default: []].sorted()
      guard let problem = check(call, writtenAt: revisions, record) else { continue }
      return "client \(call.client + 1): \(call.request) -> \(call.outcome) \(problem)"
    }
    return nil
  }

  /// Returns the first deletion that none of the run's calls can have caused, as a violation.
  ///
  /// A put's value identifies its call, but a deletion can only be attributed by elimination. A
  /// call with an unknown outcome therefore accounts for every later deletion that it matches.
  static func checkDeletions(_ calls: [RecordedEtcdCall], against record: ChangeRecord) -> String? {
    var deletions = record.changes.filter {
      $0.isRemoval && EtcdKVRequest.randomKeyRange.contains($0.entry.key)
    }
    for call in calls {
      guard case .replied(let result, let revision) = call.outcome else { continue }
      deletions.removeAll {
        $0.entry.modified == revision && resultOfWrite(call, at: revision, record) == result
      }
    }
    for call in calls {
      guard case .unknown = call.outcome else { continue }
      deletions.removeAll { resultOfWrite(call, at: $0.entry.modified, record) != nil }
    }
    return deletions.first.map { "\($0.traceDescription) matches no call that may have executed" }
  }

  private static func check(
    _ call: RecordedEtcdCall,
    writtenAt revisions: [Revision],
    _ record: ChangeRecord
  ) -> String? {
    guard revisions.count <= 1 else { return "was executed at revisions \(revisions)" }
    switch call.outcome {
    case .rejected: return revisions.first.map { "was executed at revision \($0)" }
    case .unknown:
      guard let revision = revisions.first else { return nil }
      return resultOfWrite(call, at: revision, record) == nil
        ? "doesn't match the changes at revision \(revision)" : nil
    case .replied(let result, let revision):
      guard revisions.allSatisfy({ $0 == revision }) else {
        return "was executed at revisions \(revisions)"
      }
      let writeResult = resultOfWrite(call, at: revision, record)
      if result == writeResult { return nil }
      var model = EtcdModel(record: record, base: revision)
      let expected = model.run(call.request)
      guard result == expected, model.changes.isEmpty, revisions.isEmpty else {
        return "contradicts the log, expected \(writeResult ?? expected)"
      }
      if case .range(let read) = call.request, read.isSerializable { return nil }
      return revision < call.knownRevision
        ? "is stale: revision \(call.knownRevision) was already observed" : nil
    }
  }

  /// Returns the result of a call that created `revision`, or `nil` if it can't have done so.
  private static func resultOfWrite(
    _ call: RecordedEtcdCall,
    at revision: Revision,
    _ record: ChangeRecord
  ) -> EtcdKVResult? {
    guard revision > call.knownRevision else { return nil }
    var model = EtcdModel(record: record, base: Revision(revision.rawValue - 1))
    let result = model.run(call.request)
    let actual = record.changes[record.firstIndex(atOrAfter: revision)...]
      .prefix { $0.entry.modified == revision }
    guard !actual.isEmpty, actual.elementsEqual(model.changes, by: { $0.matches($1) }) else {
      return nil
    }
    return result
  }

  private mutating func run(_ request: EtcdKVRequest) -> EtcdKVResult {
    let revision = Revision(base.rawValue + 1)
    switch request {
    case .range(let read): return result(of: read)
    case .put(let key, let value, let lease):
      let previous = entries(in: EtcdKVRequest.Keys(key: key).range).first
      let entry = KeyValue(
        key: key,
        value: value,
        revisions: (previous?.created ?? revision, revision),
        version: (previous?.version ?? 0) + 1,
        lease: lease
      )
      changes.append(WatchEvent.Change(isRemoval: false, entry: entry))
      return .put(previous: previous)
    case .delete(let keys):
      let previous = entries(in: keys.range)
      for entry in previous {
        let tombstone = KeyValue(
          key: entry.key,
          value: [],
          revisions: (.zero, revision),
          version: 0
        )
        changes.append(WatchEvent.Change(isRemoval: true, entry: tombstone))
      }
      return .delete(previous: previous, count: UInt64(previous.count))
    case .transaction(let check, let then, let otherwise):
      // Even a nested transaction compares the state from before the call.
      let succeeded = record.entries(in: check.keys.range, at: base)
        .allSatisfy { $0.version < check.bound }
      var results: [EtcdKVResult] = []
      for step in succeeded ? then : otherwise { results.append(run(step)) }
      return .transaction(succeeded: succeeded, results)
    }
  }

  private func result(of read: EtcdKVRequest.Read) -> EtcdKVResult {
    let range = read.keys.range
    var matches =
      read.revision == .zero ? entries(in: range) : record.entries(in: range, at: read.revision)
    let count = UInt64(matches.count)
    guard !read.countOnly else { return .range([], hasMore: false, count: count) }
    switch read.order {
    case .keyAscending: break
    case .keyDescending: matches.reverse()
    case .oldestFirst: matches.sort { $0.modified < $1.modified }
    }
    let hasMore = read.limit > 0 && count > read.limit
    let page = matches.prefix(hasMore ? Int(read.limit) : matches.count).map { entry in
      KeyValue(
        key: entry.key,
        value: read.keysOnly ? [] : entry.value,
        revisions: (entry.created, entry.modified),
        version: entry.version,
        lease: entry.lease
      )
    }
    return .range(page, hasMore: hasMore, count: count)
  }

  /// Returns the entries in `range` after the call's changes so far, sorted by key.
  private func entries(in range: KeyRange) -> [KeyValue] {
    var entries = record.entries(in: range, at: base)
    for change in changes where range.contains(change.entry.key) {
      entries.removeAll { $0.key == change.entry.key }
      if !change.isRemoval { entries.append(change.entry) }
    }
    return entries.sorted { $0.key.lexicographicallyPrecedes($1.key) }
  }
}

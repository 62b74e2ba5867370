import RoostBase
import RoostClientCore
import RoostWire

/// The workload and reference model for transactions whose results can be deferred.
///
/// The model checks that each read saw the state at its own step. For a deferred result, it checks
/// the entries that the reply refers to. The client's queries for them are checked like any other.
enum TransactionModel {
  /// The number of keys that one transaction can create.
  static let maxKeyCount = 6
  private static let prefix = Array("t".utf8)
  private static let range = KeyRange(prefix: prefix)

  static func randomCall(_ random: inout SplitMix64, value: [UInt8]) -> CallKind {
    let keys = (0..<maxKeyCount).map { _ in prefix + [UInt8(ascii: "a") + UInt8(random.below(12))] }
    let list = Operation.range(RangeQuery(range))
    let deletion = DeleteRange(KeyRange(from: keys[0], to: range.end), wantsPrevious: true)
    let operations: [Operation] =
      switch random.below(4) {
      case 0: [list]
      case 1: [.delete(Delete(key: keys[1])), list, .deleteRange(deletion), list]
      // The last puts can overwrite versions that the range must return.
      default:
        keys[..<4].map { Operation.put(Put(key: $0, value: value)) } + [list]
          + keys[3...].map { Operation.put(Put(key: $0, value: value + [0x21])) }
      }
    var transaction = TransactionOperation(then: operations)
    transaction.mode = .complete
    guard transaction.isReadOnly else { return .command(.operation(.transaction(transaction))) }
    return .query(
      random.chance(1, in: 3) ? .serializable : .linearizable,
      .transaction(transaction)
    )
  }

  /// Returns the query for the next page of a call's last deferred result, if there is one.
  static func followUpQuery(to call: RecordedCall) -> RangeQuery? {
    switch (call.kind, call.reply) {
    case (.query(_, .transaction(let transaction)), .transaction(let reply)),
      (.command(.operation(.transaction(let transaction))), .transaction(let reply)):
      let queries = zip(transaction.then, reply.results).compactMap { pair -> RangeQuery? in
        guard case .deferred(let deferred) = pair.1 else { return nil }
        return DeferredReader(pair.0, deferred, superseded: reply.superseded)?.nextQuery
      }
      return queries.last
    case (.query(_, .range(var query)), .page(let page)):
      guard query.changeCount != nil, let next = page.next else { return nil }
      query.range = KeyRange(from: next, to: query.range.end)
      return query
    default: return nil
    }
  }

  /// Returns a violation if a result of one of this workload's transactions has the wrong entries.
  static func check(
    _ reply: TransactionReply,
    to transaction: TransactionOperation,
    against record: ChangeRecord
  ) -> String? {
    guard transaction.mode == .complete, transaction.then.contains(.range(RangeQuery(range))) else {
      return nil
    }
    let base = Revision(reply.revision.rawValue - (Reply.transaction(reply).hasEffect ? 1 : 0))
    var values: [[UInt8]: [UInt8]] = [:]
    for entry in record.entries(in: range, at: base) { values[entry.key] = entry.value }
    for (index, (operation, result)) in zip(transaction.then, reply.results).enumerated() {
      var expected: [[UInt8]: [UInt8]] = [:]
      switch operation {
      case .put(let put): values[put.key] = put.value
      case .delete(let delete): values[delete.key] = nil
      case .range: expected = values
      case .deleteRange(let delete):
        expected = values.filter { delete.range.contains($0.key) }
        values = values.filter { !delete.range.contains($0.key) }
      default: return nil
      }
      let actual = entries(of: result, to: operation, reply.superseded, record)
      guard actual.count == expected.count, actual.allSatisfy({ expected[$0.key] == $0.value })
      else { return "result \(index) differs from the \(expected.count) entries at its step" }
    }
    return nil
  }

  private static func entries(
    of result: Reply,
    to operation: Operation,
    _ superseded: [SupersededVersion],
    _ record: ChangeRecord
  ) -> [KeyValue] {
    switch result {
    case .page(let page): return page.entries
    case .deleted(let deleted): return deleted.previous
    case .deferred(let deferred):
      guard var reader = DeferredReader(operation, deferred, superseded: superseded),
        let query = reader.nextQuery
      else { return [] }
      let stored = record.entries(in: query.range, at: deferred.point)
      let count = UInt64(stored.count)
      return reader.advance(past: Page(revision: .zero, count: count, next: nil, entries: stored))
    default: return []
    }
  }
}

import RoostBase
import RoostClientCore
import RoostWire

/// Calls that create and delete keys by the dozen, and scan the ranges that the deletions thin out.
///
/// The keys span many leaves of the tree, whose boundaries differ between nodes. A result that
/// depended on them would differ from the oracle's.
struct BulkKeyWorkload {
  let keyCount: UInt64

  func randomCall(
    _ random: inout SplitMix64,
    uniqueID: UInt64,
    for client: SimulatedClient
  ) -> CallKind {
    let value = WorkloadPlan.value(uniqueID, padding: 2)
    switch random.below(8) {
    case 0...2:
      let puts = (0..<random.draw(from: 10...30)).map { _ in
        Operation.put(Put(key: key(random.below(keyCount)), value: value))
      }
      return .command(.operation(.transaction(TransactionOperation(then: puts))))
    case 3, 4: return .command(.operation(.deleteRange(deletion(&random))))
    case 5: return .query(.linearizable, .range(rangeQuery(&random, client)))
    default:
      let compares = (0..<random.below(4)).map { _ in
        Compare(.allKeys(range(maxWidth: keyCount, &random), .lease(0)))
      }
      // The put is outside the deletion, because ``ChangeRecord`` can't observe a key that one
      // transaction creates and deletes.
      let deletion = deletion(&random)
      let operations: [Operation] = [
        .put(Put(key: deletion.range.end ?? key(0), value: value)),
        .range(rangeQuery(&random, client)), .deleteRange(deletion),
      ]
      var transaction = TransactionOperation(compares: compares, then: operations)
      transaction.mode = [.paged, .complete, .etcd][Int(random.below(3))]
      return .command(.operation(.transaction(transaction)))
    }
  }

  private func key(_ number: UInt64) -> [UInt8] { Array("b/\(10_000 + number)".utf8) }

  private func range(maxWidth: UInt64, _ random: inout SplitMix64) -> KeyRange {
    let first = random.below(keyCount)
    return KeyRange(from: key(first), to: key(first + random.draw(from: 1...maxWidth)))
  }

  private func deletion(_ random: inout SplitMix64) -> DeleteRange {
    let limit = random.chance(1, in: 3) ? UInt32(random.draw(from: 1...20)) : nil
    return DeleteRange(range(maxWidth: keyCount / 8, &random), limit: limit)
  }

  private func rangeQuery(_ random: inout SplitMix64, _ client: SimulatedClient) -> RangeQuery {
    var query = RangeQuery(range(maxWidth: keyCount, &random))
    if let revision = client.lastRevision, random.chance(1, in: 4) { query.revision = revision }
    return query
  }
}

/// The counts that ``CommandLimits/maxTransactionSize`` applies to.
///
/// A range counts as one comparison or operation. A nested transaction adds its comparisons to the
/// total, and the operations of both of its branches to the branch that contains it.
package struct TransactionSize: Sendable {
  /// The number of lock checks that are exempt, so that even the largest transaction can be fenced.
  package static let freeLockChecks = 64
  /// The largest valid ``stepCount``, at which a decoder can give up.
  package static let maxStepCount = 4 * CommandLimits.maxTransactionSize + freeLockChecks

  /// The total number of comparisons, operations, and nested transactions.
  package private(set) var stepCount = 0
  private var compareCount = 0
  private var lockCheckCount = 0
  private var nestedCount = 0
  private var operationCount = 0
  private var depth = 1

  package init(_ transaction: TransactionOperation) {
    count(transaction.compares)
    let thenCount = count(transaction.then, at: 1)
    let elseCount = count(transaction.otherwise, at: 1)
    operationCount = max(thenCount, elseCount)
    stepCount = compareCount + nestedCount + thenCount + elseCount
  }

  /// A description of the limit that the transaction exceeds, or `nil` if it is within the limits.
  package var violation: String? {
    let limit = CommandLimits.maxTransactionSize
    guard depth <= CommandLimits.nestingDepth else {
      return "transaction has \(depth) levels; the limit is \(CommandLimits.nestingDepth)"
    }
    let (count, name) =
      if operationCount > limit {
        (operationCount, "operations")
      } else if nestedCount > limit {
        (nestedCount, "nested transactions")
      } else {
        (compareCount - min(lockCheckCount, Self.freeLockChecks), "comparisons")
      }
    return count > limit ? "transaction has \(count) \(name); the limit is \(limit)" : nil
  }

  private mutating func count(_ compares: [Compare]) {
    compareCount += compares.count
    for compare in compares { if case .lockHeld = compare.subject { lockCheckCount += 1 } }
  }

  /// Counts the contents of a branch and returns its number of operations.
  private mutating func count(_ operations: [Operation], at level: Int) -> Int {
    var total = operations.count
    for case .transaction(let nested) in operations {
      nestedCount += 1
      depth = max(depth, level + 1)
      count(nested.compares)
      total += count(nested.then, at: level + 1) + count(nested.otherwise, at: level + 1) - 1
    }
    return total
  }
}

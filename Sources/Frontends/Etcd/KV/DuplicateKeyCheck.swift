import RoostWire
import RoostBase

/// The check that no put in a transaction overlaps another write that can run with it.
///
/// The keys of all puts are sorted once. Each write then becomes a range of positions among them,
/// so nesting doesn't multiply the number of key comparisons.
struct DuplicateKeyCheck {
  /// The positions in ``keys`` that a put or a deletion covers.
  private struct Write {
    let start: Int
    let end: Int
    let isPut: Bool
    /// The index of the operation that contains the write, in the branch being checked.
    var operation = 0
  }

  /// The keys of all puts, in order.
  private var keys: [[UInt8]] = []
  private var writeCount = 0

  /// Throws an error if a put overlaps another write in the same branch.
  static func run(on request: TxnRequest) throws(EtcdError) {
    var check = DuplicateKeyCheck()
    check.collectKeys(of: request)
    guard check.writeCount > 1, !check.keys.isEmpty else { return }
    check.keys.sort { $0.compare(to: $1) < 0 }
    _ = try check.writes(of: request)
  }

  private mutating func collectKeys(of request: TxnRequest) {
    for operation in request.success + request.failure {
      switch operation {
      case .range: break
      case .put(let put):
        keys.append(put.key)
        writeCount += 1
      case .delete: writeCount += 1
      case .transaction(let nested): collectKeys(of: nested)
      }
    }
  }

  private func writes(of request: TxnRequest) throws(EtcdError) -> [Write] {
    // Only one branch runs, so both may write the same key.
    try writes(of: request.success) + writes(of: request.failure)
  }

  private func writes(of operations: [EtcdOperation]) throws(EtcdError) -> [Write] {
    var result: [Write] = []
    for (index, operation) in operations.enumerated() {
      let first = result.count
      switch operation {
      case .range: continue
      case .put(let put):
        let start = position(of: put.key)
        result.append(Write(start: start, end: start + 1, isPut: true))
      case .delete(let delete):
        guard let range = try delete.keys.range else { continue }
        let end = range.end.map { position(of: $0) } ?? keys.count
        result.append(Write(start: position(of: range.start), end: end, isPut: false))
      case .transaction(let nested): result += try writes(of: nested)
      }
      for position in first..<result.count { result[position].operation = index }
    }
    result.sort { $0.start == $1.start ? !$0.isPut && $1.isPut : $0.start < $1.start }
    guard !Self.hasConflict(in: result) else { throw .duplicateKey }
    return result
  }

  /// Returns whether a put is covered by a write of another operation.
  ///
  /// The writes must be sorted by their start, with deletions before puts.
  private static func hasConflict(in writes: [Write]) -> Bool {
    // The furthest end so far, and the furthest end among all other operations.
    var furthest = (end: 0, operation: -1)
    var otherEnd = 0
    for write in writes {
      let isSameOperation = write.operation == furthest.operation
      if write.isPut, write.start < (isSameOperation ? otherEnd : furthest.end) { return true }
      if !isSameOperation { otherEnd = max(otherEnd, min(write.end, furthest.end)) }
      if write.end > furthest.end { furthest = (write.end, write.operation) }
    }
    return false
  }

  /// Returns the index of the first element of ``keys`` that isn't less than `key`.
  private func position(of key: [UInt8]) -> Int {
    keys.partitionPoint { $0.compare(to: key) < 0 }
  }
}

import RoostBase
import RoostWire

/// The state shared by all operations in one command.
struct ExecutionContext: Sendable {
  let caller: Caller
  /// The remaining limits on what the command may do.
  var allowance: Allowance
  /// The implicit leases created for keys with a TTL.
  var createdLeases: [LeaseNumber] = []
  /// The fences whose grants are released if the command commits.
  var unlocks: [Fence] = []
  /// The transactions that have begun but not finished, innermost last.
  var frames: [TransactionFrame] = []
  /// The position of an unfinished range deletion or range comparison.
  var cursor: RangeCursor?
  /// The progress of a complete transaction's results, or `nil` for any other command.
  var results: CompleteResults?
  /// The state of a transaction in `etcd` mode, or `nil` for any other command.
  var etcd: EtcdTransactionState?
  /// The work that hasn't been charged to a turn yet.
  var work = WorkBudget.unlimited

  /// Creates the context for a command that may visit up to `maxKeys` keys.
  init(caller: Caller, maxKeys: Int) {
    self.caller = caller
    allowance = Allowance(keys: maxKeys)
  }

  /// Spends operations from the allowance and charges for their work.
  mutating func charge(_ count: Int = 1) throws(Failure) {
    try allowance.spend(operations: count)
    work.charge(keys: 4 * count)
  }

  /// Pushes a frame and appends the header of its reply, which is filled in when it finishes.
  mutating func begin(_ transaction: TransactionOperation, replyingTo output: inout [UInt8]) {
    var frame = TransactionFrame(transaction: transaction, replyStart: output.count)
    if let succeeded = etcd?.takeOutcome() {
      frame.succeeded = succeeded
      frame.nextCompare = transaction.compares.count
    }
    frames.append(frame)
    ReplyWriter.reserveTransaction(in: &output)
    work.charge(keys: 1)
  }
}

/// The state that makes a transaction evaluate and fail in the same order as etcd.
///
/// If transactions are nested, a first pass evaluates only the comparisons, so that all of them see
/// the state before the first write. The second pass follows the branches that they selected.
struct EtcdTransactionState: Sendable {
  private(set) var isSelectingBranches: Bool
  /// The error of the first read that failed, which is reported unless a write fails.
  var readFailure: Failure?
  /// The outcome of each transaction's comparisons, in the order in which the transactions begin.
  private var outcomes: ArraySlice<Bool> = []

  init(_ transaction: TransactionOperation) {
    let isNested = { (operation: Operation) -> Bool in
      if case .transaction = operation { true } else { false }
    }
    isSelectingBranches =
      transaction.then.contains(where: isNested) || transaction.otherwise.contains(where: isNested)
  }

  mutating func record(outcome: Bool) { outcomes.append(outcome) }
  mutating func finishSelectingBranches() { isSelectingBranches = false }

  /// Returns the outcome for the next transaction, or `nil` if it must evaluate its comparisons.
  mutating func takeOutcome() -> Bool? { isSelectingBranches ? nil : outcomes.popFirst() }
}

/// The progress of one transaction.
struct TransactionFrame: Sendable {
  let transaction: TransactionOperation
  let replyStart: Int
  var nextCompare = 0
  /// Whether all comparisons so far have passed.
  var succeeded = true
  var nextOperation = 0
  /// The offset of the current operation's length prefix in the reply.
  var resultStart = 0
}

/// The progress of an operation on a range, which visits one batch of keys per step.
struct RangeCursor: Sendable {
  var nextKey: [UInt8]
  /// The number of live keys visited so far.
  var count = 0
  /// The number of keys that were in the range when a deletion began.
  var liveCount = 0
  /// The number of those keys to delete.
  var deleteCount = 0
  /// Whether to collect the deleted records in ``previous``.
  var keepsPrevious = false
  var previous: [UInt8] = []
}

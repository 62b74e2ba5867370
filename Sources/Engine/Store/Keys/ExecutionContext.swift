import RoostBase
import RoostWire

/// The state shared by all operations in one command.
struct ExecutionContext: Sendable {
  /// The size up to which updating a value doesn't count toward the limit on copied bytes.
  private static let freeCopyByteCount = 256

  let caller: Caller
  /// The remaining budget for operations, comparisons, and key changes.
  var remainingSteps: Int
  /// The remaining budget for keys scanned by range reads and deletions.
  var scanBudget: ScanBudget
  /// The implicit leases created for keys with a TTL.
  var createdLeases: [UInt64] = []
  /// The fences whose grants are released if the command commits.
  var unlocks: [Fence] = []
  /// The remaining budget for stored values that comparisons read, in bytes.
  var comparableBytes = CommandLimits.maxComparedBytes
  /// The transactions that have begun but not finished, innermost last.
  var frames: [TransactionFrame] = []
  /// The position of an unfinished range deletion or range comparison.
  var cursor: RangeCursor?
  /// The number of keys removed by range deletions.
  var deletedCount = 0
  /// The work that hasn't been charged to a turn yet.
  var work = WorkBudget.unlimited
  private var copyableBytes = CommandLimits.maxUpdatedBytes

  /// Creates the context for a command that may visit up to `maxKeys` keys.
  init(caller: Caller, maxKeys: Int) {
    self.caller = caller
    remainingSteps = maxKeys
    scanBudget = ScanBudget(keys: maxKeys)
  }

  /// Deducts `steps` from the command's budget, throwing if the budget is exceeded.
  mutating func charge(_ steps: Int = 1) throws(Failure) {
    guard steps <= remainingSteps else { throw Failure(.tooManyOperations) }
    remainingSteps -= steps
    work.charge(keys: 4 * steps)
  }

  /// Charges for copying a stored value, which bounds the memory that a small request can take.
  mutating func chargeForCopy(of byteCount: Int) throws(Failure) {
    guard byteCount > Self.freeCopyByteCount else { return }
    guard byteCount <= copyableBytes else { throw Failure(.tooManyOperations) }
    copyableBytes -= byteCount
    work.charge(bytes: byteCount)
  }

  /// Pushes a frame and appends the header of its reply, which is filled in when it finishes.
  mutating func begin(_ transaction: TransactionOperation, replyingTo output: inout [UInt8]) {
    frames.append(TransactionFrame(transaction: transaction, replyStart: output.count))
    output.append(littleEndian: UInt16(0))
    output.append(5)
    output.append(littleEndian: UInt64(0))
    output.append(0)
    output.append(littleEndian: UInt16(0))
    work.charge(keys: 1)
  }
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
  /// The encoded records that were deleted, if the request asks for them.
  var previous: [UInt8] = []
}

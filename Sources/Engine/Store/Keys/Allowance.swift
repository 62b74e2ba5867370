import RoostWire

/// The limits that decide whether a command fails and where a page of keys ends.
///
/// Every replica must spend the same amount, so an allowance counts only logical quantities:
/// operations, keys, and the bytes of values. Effort that depends on a node's memory layout, such
/// as following skip pointers, goes to a `WorkBudget`, which only decides when work pauses.
struct Allowance: Sendable {
  /// The cost of scanning a key that exists, where one that doesn't exist costs 1.
  private static var liveKeyCost: Int { 8 }
  /// The size up to which updating a value doesn't count toward the limit on copied bytes.
  private static var freeCopyByteCount: Int { 256 }

  /// The remaining number of operations, comparisons, and key changes.
  private(set) var operationCount: Int
  private var scanUnits: Int
  private var comparedByteCount = CommandLimits.maxComparedBytes
  private var copiedByteCount = CommandLimits.maxUpdatedBytes

  /// Creates an allowance for scanning `count` keys and for as many operations.
  init(keys count: Int) {
    operationCount = count
    scanUnits = Self.liveKeyCost * count
  }

  /// Whether another key may be scanned.
  var canScan: Bool { scanUnits > 0 }

  mutating func spend(operations count: Int) throws(Failure) {
    guard count <= operationCount else { throw Failure(.tooManyOperations) }
    operationCount -= count
  }

  /// Spends one scanned key, or returns `false` if no more may be scanned.
  ///
  /// `record` is `nil` if a historical read finds a key that didn't exist at its revision.
  mutating func spend(scanning record: KeyRecord?) -> Bool {
    guard canScan else { return false }
    scanUnits -= record == nil ? 1 : Self.liveKeyCost
    return true
  }

  /// Spends the bytes of a value that a comparison reads, or returns `false` if it is too large.
  mutating func spend(comparing record: KeyRecord?) -> Bool {
    comparedByteCount -= record?.valueByteCount ?? 0
    return comparedByteCount >= 0
  }

  /// Spends the bytes of a value that an update copies, which bounds a small request's memory.
  mutating func spend(copying record: KeyRecord?) throws(Failure) {
    guard let byteCount = record?.valueByteCount, byteCount > Self.freeCopyByteCount else { return }
    guard byteCount <= copiedByteCount else { throw Failure(.tooManyOperations) }
    copiedByteCount -= byteCount
  }

  /// Calls `body` with as much of this allowance as one page of a range may scan.
  mutating func withPage<Result>(
    _ limits: StateLimits,
    _ body: (inout Allowance) -> Result
  ) -> Result {
    let reserved = max(scanUnits - Self.liveKeyCost * limits.scanKeys, 0)
    scanUnits -= reserved
    defer { scanUnits += reserved }
    return body(&self)
  }
}

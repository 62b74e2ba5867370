/// A meter for the work done in one event loop turn.
///
/// A unit is roughly a nanosecond in an optimized build. Counting units instead of reading a clock
/// keeps scheduling deterministic. Charging never fails: the caller checks ``isExhausted`` between
/// steps and yields, so a budget can be exceeded by at most one step.
@usableFromInline
package struct WorkBudget: Sendable {
  /// The cost of looking up or visiting one key, or of one small allocation.
  @inlinable package static var keyCost: Int { 256 }
  /// The cost of one interpreter step, comparison, or parsed token.
  @inlinable package static var stepCost: Int { 64 }
  /// The fixed cost of dispatching or applying one request.
  @inlinable package static var requestCost: Int { 1024 }
  /// The upper bound on the cost of a step that can't yield, such as one script or transaction.
  @inlinable package static var maxAtomicCost: Int { 8 << 20 }

  /// A budget that is never exhausted.
  @inlinable package static var unlimited: WorkBudget { WorkBudget(limit: .max) }

  @usableFromInline package let limit: Int
  @usableFromInline package var spent = 0

  @inlinable
  package init(limit: Int) { self.limit = limit }

  @inlinable package var isExhausted: Bool { spent >= limit }
  @inlinable package var remaining: Int { max(limit - spent, 0) }

  /// Charges for reading, copying, comparing, or producing bytes.
  @inlinable
  package mutating func charge(bytes count: Int) { spent += count }

  @inlinable
  package mutating func charge(keys count: Int) { spent += count * Self.keyCost }

  @inlinable
  package mutating func charge(steps count: Int) { spent += count * Self.stepCost }

  @inlinable
  package mutating func charge(requests count: Int) { spent += count * Self.requestCost }
}

/// Bugs that can be injected into the quorum lock to verify that tests detect them.
package enum QuorumBug: CaseIterable, Sendable {
  /// Treats a single cluster as a quorum.
  case majorityOfOne
  /// Accepts a proposal without comparing its ballot with the promised ballot.
  case skipsBallotCheck
  /// Measures the holder's TTL from the completion of a renewal instead of its first attempt.
  case measuresTTLFromCompletion
  /// Takes over from an unresponsive holder before its TTL has elapsed.
  case takesOverEarly
  /// Treats the lock as expired if any cluster lacks a lease, even one with an older state.
  case trustsStaleLease
}

#if INJECTED_BUGS
extension QuorumLock {
  /// Weakens one safety rule so that tests can verify that the violation is detected.
  package mutating func inject(_ bug: QuorumBug) {
    switch bug {
    case .majorityOfOne: rules.register.quorumSize = { _ in 1 }
    case .skipsBallotCheck: rules.register.acceptConditions = { _, _ in [] }
    case .measuresTTLFromCompletion: rules.validityStart = { _, completed in completed }
    case .takesOverEarly: rules.leasePercent = 50
    case .trustsStaleLease: rules.register.isExpired = { _, any in any }
    }
  }
}
#endif

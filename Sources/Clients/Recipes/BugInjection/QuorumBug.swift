/// Mistakes that a test must find.
package enum QuorumBug: CaseIterable, Sendable {
  /// One cluster's word is enough.
  case majorityOfOne
  /// A cluster accepts whatever it has promised.
  case acceptsUncompared
  /// A holder counts its time from the end of a renewal instead of its first attempt.
  case believesFromTheEnd
  /// Who waits for a holder that says nothing does so for less than the holder's time.
  case waitsTooShort
  /// Who waits compares versions instead of whole states.
  case comparesVersions
}

#if INJECTED_BUGS
extension QuorumLock {
  /// Weakens one safety rule so that tests can verify that the violation is detected.
  package mutating func inject(_ bug: QuorumBug) {
    switch bug {
    case .majorityOfOne: rules.register.quorumSize = { _ in 1 }
    case .acceptsUncompared: rules.register.acceptConditions = { _, _ in [] }
    case .believesFromTheEnd: rules.validityStart = { _, completed in completed }
    case .waitsTooShort: rules.takeoverPercent = 50
    case .comparesVersions: rules.isUnchanged = { $0.version == $1.version }
    }
  }
}
#endif

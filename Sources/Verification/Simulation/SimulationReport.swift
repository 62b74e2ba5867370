/// An invariant violation reported by a checker.
package struct Violation: Equatable, Sendable {
  package let kind: String
  package let message: String
  package let time: UInt64
}

/// The statistics and checker results of a simulation run.
package struct SimulationReport: Equatable, Sendable {
  package var violations: [Violation] = []
  /// A rolling hash of the run's events, used to verify determinism.
  package var fingerprint: UInt64 = 0
  package var virtualTime: UInt64 = 0
  package var eventCount: UInt64 = 0
  package var turnCount: UInt64 = 0
  package var packetCount: UInt64 = 0
  package var startCount: UInt64 = 0
  package var callCount = 0
  package var completedCount = 0
  package var unknownOutcomeCount = 0
  package var committedCount = 0
  package var highestTerm: UInt64 = 0
  /// The number of keys with too many concurrent calls to check for linearizability.
  package var undecidedKeys = 0
  /// The number of injected faults, by kind.
  package var faults: [String: Int] = [:]
  /// The number of hits for each ``CoverageMark``, by name.
  package var marks: [String: Int] = [:]

  package var passed: Bool { violations.isEmpty }

  /// Adds the results of a restored cluster, whose run followed this one.
  mutating func append(_ next: SimulationReport) {
    violations += next.violations
    fingerprint = fingerprint &* 31 &+ next.fingerprint
    virtualTime = next.virtualTime
    eventCount += next.eventCount
    turnCount += next.turnCount
    packetCount += next.packetCount
    startCount += next.startCount
    callCount += next.callCount
    completedCount += next.completedCount
    unknownOutcomeCount += next.unknownOutcomeCount
    committedCount += next.committedCount
    highestTerm = max(highestTerm, next.highestTerm)
    undecidedKeys += next.undecidedKeys
    faults.merge(next.faults, uniquingKeysWith: +)
    marks.merge(next.marks, uniquingKeysWith: +)
  }
}

extension SimulationReport: CustomStringConvertible {
  package var description: String {
    let faults = faults.sorted { $0.key < $1.key }.map { "\($0.key) \($0.value)" }
    let violationLines = violations.map {
      "\nFOUND \($0.kind) at \(formatTimestamp($0.time)): \($0.message)"
    }
    return """
      virtual time \(formatTimestamp(virtualTime)), events \(eventCount), turns \(turnCount), \
      packets \(packetCount), starts \(startCount), terms \(highestTerm)
      calls \(callCount), completed \(completedCount), unknown outcomes \(unknownOutcomeCount), \
      entries \(committedCount), undecided keys \(undecidedKeys)
      faults: \(faults.joined(separator: ", "))
      fingerprint \(String(fingerprint, radix: 16))
      """ + violationLines.joined()
  }
}

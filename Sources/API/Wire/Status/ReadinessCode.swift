/// A ``ServiceState`` in the terms of an operator or an embedding application.
///
/// `NodeReadiness` describes the cases.
package enum ReadinessCode: UInt64, CaseIterable, Sendable {
  case ready = 1
  case noLeader = 2
  case notMember = 3
  case removed = 4
  case lagging = 5
  case stuck = 6
  case diskFull = 7
  case diverged = 8
  case halted = 9
}

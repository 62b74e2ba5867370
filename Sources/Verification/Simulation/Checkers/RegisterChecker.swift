/// The value and version of a key, where version 0 means that the key doesn't exist.
package struct RegisterState: Hashable, Sendable {
  package var value: Int64
  package var version: UInt64

  package init(value: Int64, version: UInt64) {
    self.value = value
    self.version = version
  }

  package static let absent = RegisterState(value: 0, version: 0)
}

/// An operation on a single key and its observed outcome.
package struct RegisterCall: Sendable {
  package enum Action: Hashable, Sendable {
    case read
    case put(Int64)
    case putIf(Precondition, Int64)
    case delete
    case add(Int64)
  }

  package enum Precondition: Hashable, Sendable {
    case absent, present
    case version(UInt64)
  }

  package enum Outcome: Hashable, Sendable {
    /// The call either took effect before `end` or not at all.
    case unknown
    case observed(RegisterState)
    case written(version: UInt64, number: Int64?)
    case deleted(Bool)
    case rejected
  }

  package let start: UInt64
  /// The time of the reply.
  ///
  /// If the outcome is unknown, this is the latest time at which the call could take effect.
  package let end: UInt64
  package let action: Action
  package let outcome: Outcome
  /// The label used in violation reports.
  package let name: String

  package init(
    _ action: Action,
    _ outcome: Outcome,
    during times: ClosedRange<UInt64>,
    name: String = ""
  ) {
    start = times.lowerBound
    end = times.upperBound
    self.action = action
    self.outcome = outcome
    self.name = name
  }

  /// Returns the state after applying the call, or `nil` if its outcome is impossible in `state`.
  func apply(to state: RegisterState) -> RegisterState? {
    switch (action, outcome) {
    case (.read, .observed(let observedState)): return observedState == state ? state : nil
    case (.read, _): return state
    case (.putIf(let condition, _), .rejected): return condition.holds(in: state) ? nil : state
    case (.putIf(let condition, _), .unknown) where !condition.holds(in: state): return state
    case (.putIf(let condition, _), _) where !condition.holds(in: state): return nil
    case (.delete, .deleted(let existed)):
      guard existed == (state.version > 0) else { return nil }
      return .absent
    case (.delete, _): return .absent
    case (.put(let value), _), (.putIf(_, let value), _):
      return stateAfterWriting(value, over: state)
    case (.add(let delta), _): return stateAfterWriting(state.value + delta, over: state)
    }
  }

  private func stateAfterWriting(_ value: Int64, over state: RegisterState) -> RegisterState? {
    let next = RegisterState(value: value, version: state.version + 1)
    switch outcome {
    case .unknown: return next
    case .written(let version, let number):
      return version == next.version && number ?? value == value ? next : nil
    default: return nil
    }
  }

  /// Whether the call leaves the state unchanged wherever it is linearized.
  var isReadOnly: Bool { action == .read || outcome == .rejected || outcome == .deleted(false) }
}

extension RegisterCall.Precondition {
  func holds(in state: RegisterState) -> Bool {
    switch self {
    case .absent: state.version == 0
    case .present: state.version > 0
    case .version(let version): state.version == version
    }
  }
}

/// Checks whether the history of a single key is linearizable.
///
/// The checker uses just-in-time linearization (Lowe 2017). It processes the start and end of each
/// call in time order and maintains a set of candidates. A candidate is a possible state of the
/// key, together with the pending calls that were linearized to reach that state.
///
/// A read-only call is linearized as soon as it matches the state, since delaying it never helps.
/// When a call ends, the candidates that haven't linearized that call are discarded.
package struct RegisterChecker {
  /// A call that can't be linearized.
  package struct Counterexample: Equatable, Sendable {
    /// The index of the call in the history.
    package let call: Int
    /// The possible states of the key just before the call ended.
    package let possibleStates: [RegisterState]
  }

  package enum Verdict: Equatable, Sendable {
    case linearizable
    case notLinearizable(Counterexample)
    /// The search was abandoned because too many calls were concurrent.
    case undecided
  }

  private struct Candidate: Hashable {
    var state: RegisterState
    /// A bit mask of the pending calls that have been linearized, indexed by slot.
    var linearizedMask: UInt64 = 0
  }

  private static let slotCount = 64
  private static let maxCandidates = 50_000

  private let calls: [RegisterCall]
  /// The index of the pending call in each slot.
  private var pendingCalls: [Int?] = Array(repeating: nil, count: slotCount)
  private var candidates: Set<Candidate>

  private init(_ calls: [RegisterCall], from state: RegisterState) {
    self.calls = calls
    candidates = [Candidate(state: state)]
  }

  /// Checks the history of a key whose initial state is `state`.
  package static func check(
    _ calls: [RegisterCall],
    from state: RegisterState = .absent
  ) -> Verdict {
    var checker = RegisterChecker(calls, from: state)
    return checker.run()
  }

  private mutating func run() -> Verdict {
    var slots = [Int](repeating: 0, count: calls.count)
    for (index, isEnd) in sortedEvents() {
      if isEnd {
        let previousCandidates = candidates
        guard finish(slots[index]) else { return .undecided }
        if candidates.isEmpty {
          let states = Set(previousCandidates.map(\.state)).sorted {
            ($0.version, $0.value) < ($1.version, $1.value)
          }
          return .notLinearizable(Counterexample(call: index, possibleStates: states))
        }
      } else {
        guard let slot = pendingCalls.firstIndex(where: { $0 == nil }) else { return .undecided }
        slots[index] = slot
        pendingCalls[slot] = index
        if calls[index].isReadOnly { candidates = Set(candidates.map(linearizingReads)) }
      }
      if candidates.count > Self.maxCandidates { return .undecided }
    }
    return .linearizable
  }

  /// Returns the start and end events of all calls in time order.
  ///
  /// If one call starts at the instant another ends, the start comes first. The calls then count as
  /// concurrent, which is the most permissive interpretation.
  private func sortedEvents() -> [(index: Int, isEnd: Bool)] {
    var events: [(time: UInt64, isEnd: Bool, index: Int)] = []
    for (index, call) in calls.enumerated() {
      events.append((call.start, false, index))
      events.append((call.end, true, index))
    }
    events.sort {
      $0.time != $1.time
        ? $0.time < $1.time : $0.isEnd != $1.isEnd ? $1.isEnd : $0.index < $1.index
    }
    return events.map { ($0.index, $0.isEnd) }
  }

  /// Completes the call in `slot`, returning `false` if there are too many candidates.
  private mutating func finish(_ slot: Int) -> Bool {
    guard let index = pendingCalls[slot] else { return true }
    let bit: UInt64 = 1 << UInt64(slot)
    var next: Set<Candidate> = []
    let reachable = reachable(until: slot)
    guard reachable.count <= Self.maxCandidates else { return false }
    for var candidate in reachable {
      guard candidate.linearizedMask & bit != 0 || calls[index].outcome == .unknown else {
        continue
      }
      candidate.linearizedMask &= ~bit
      next.insert(candidate)
    }
    pendingCalls[slot] = nil
    candidates = next
    return true
  }

  /// Returns all candidates that are reachable by the time the call in `slot` ends.
  private func reachable(until slot: Int) -> Set<Candidate> {
    let bit: UInt64 = 1 << UInt64(slot)
    var visited = candidates
    var stack = Array(candidates)
    while let candidate = stack.popLast() {
      // Once this call is linearized, the other pending calls can be deferred.
      if candidate.linearizedMask & bit != 0 { continue }
      for (otherSlot, index) in pendingCalls.enumerated() {
        guard let index, candidate.linearizedMask & (1 << UInt64(otherSlot)) == 0 else { continue }
        guard let state = calls[index].apply(to: candidate.state) else { continue }
        var next = candidate
        next.state = state
        next.linearizedMask |= 1 << UInt64(otherSlot)
        next = linearizingReads(next)
        if visited.insert(next).inserted { stack.append(next) }
      }
      if visited.count > Self.maxCandidates { break }
    }
    return visited
  }

  /// Linearizes every pending read-only call that matches the candidate's state.
  private func linearizingReads(_ candidate: Candidate) -> Candidate {
    var result = candidate
    for (slot, index) in pendingCalls.enumerated() {
      guard let index, calls[index].isReadOnly else { continue }
      if calls[index].apply(to: result.state) != nil { result.linearizedMask |= 1 << UInt64(slot) }
    }
    return result
  }
}

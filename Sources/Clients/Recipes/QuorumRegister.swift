package import RoostBase
package import RoostWire

/// What a register holds that several independent clusters keep together.
package struct QuorumState: Hashable, Sendable {
  /// How often it was changed.
  package var version: UInt64 = 0
  package var value: [UInt8] = []
  /// The marks of the most recent proposals, newest first, one per version.
  ///
  /// A writer that didn't learn the outcome of its proposal looks for its mark here.
  package var marks: [UInt64] = []

  package static let markLimit = 128
  /// The largest value that leaves room for the ballot, the version, and all marks.
  package static let maxValueSize = CommandLimits.valueByteCount - 8 * markLimit - 64

  package init() {}
}

/// Orders attempts: each has a ballot of its own, and the greater one wins.
struct Ballot: Hashable, Comparable, Sendable {
  static let byteCount = 16

  var counter: UInt64 = 0
  var proposer: UInt64 = 0

  static func < (left: Ballot, right: Ballot) -> Bool {
    (left.counter, left.proposer) < (right.counter, right.proposer)
  }
}

/// One change of a register: Paxos over clusters, each of which is one acceptor that never forgets.
///
/// Each cluster holds under `promised` the greatest ballot that it has promised, and under `accepted` a ballot with a state. A
/// transaction compares and writes both at once, so servers know nothing of this.
///
/// 1. *Prepare b*: where `promised` < b, it becomes b, and `accepted` is read.
/// 2. When a majority has promised, the accepted state with the greatest ballot is the newest that can have been chosen. The next
///    state is made from it; if it already has the mark of an earlier attempt, it is proposed
///    unchanged. If that mark could have been evicted, the outcome is unknown.
/// 3. *Accept b*: where `promised` <= b, `accepted` becomes b with that state. Once a majority has accepted, the change is done.
///
/// Whoever prepares later hears at least one cluster of that majority, so every later state descends from this one.
package struct QuorumChange: Sendable {
  /// What follows from an answer.
  package enum Next: Sendable {
    case wait
    /// Ask every cluster this.
    case send(RoostWire.TransactionOperation)
    /// The change was made, and this came of it.
    case done(QuorumState)
    /// The change does not apply to the newest state.
    case rejected(QuorumState)
    /// An earlier attempt may have taken effect, and the given state doesn't show whether it did.
    case unknown(QuorumState)
    /// Somebody else was faster: rest for a random while, then ``begin()``.
    case retry
  }

  /// The quorum size and ballot check that agreement depends on.
  struct SafetyRules: Sendable {
    /// Returns how many of the given number of clusters form a quorum.
    var quorumSize: @Sendable (Int) -> Int = { $0 / 2 + 1 }
    /// Returns the conditions under which a cluster accepts an encoded ballot.
    var acceptConditions: @Sendable ([UInt8], [UInt8]) -> [Compare] = { promisedKey, ballot in
      [Compare(.value(key: promisedKey, ballot), .lessOrEqual)]
    }
  }

  private enum Phase: Sendable {
    case idle
    case preparing
    case accepting(result: QuorumState)
  }

  private let keys: QuorumKeys
  private let clusterCount: Int
  private let proposer: UInt64
  private let mark: UInt64
  /// The value that follows a state; nil if the change does not apply to it.
  private let decide: @Sendable (QuorumState) -> [UInt8]?

  /// The ballot of the current attempt.
  ///
  /// It must not change between prepare and accept.
  private var ballot = Ballot()
  /// The highest counter that a cluster reported when it rejected a ballot.
  private var highestCounter: UInt64 = 0
  private var attemptCount = 0
  /// The new states proposed so far.
  ///
  /// At most one of them takes effect.
  private var proposals: [QuorumState] = []
  /// Whether a cluster rejected the current round in favor of another writer.
  package private(set) var hasConflict = false
  private var phase = Phase.idle
  private var yes: Set<Int> = []
  private var no: Set<Int> = []
  /// The accepted state with the greatest ballot that was heard.
  private var newest: (ballot: Ballot, state: QuorumState)?
  /// Counts questions, so that answers to earlier ones are known.
  package private(set) var round: UInt64 = 0
  var rules = SafetyRules()

  /// - Parameters:
  ///   - register: Under which name the clusters keep it.
  ///   - clusterCount: How many clusters there are.
  ///   - proposer: Who asks: a number that nobody else has.
  ///   - mark: A random number from which each proposal's unique mark is derived.
  ///   - decide: The value that follows a state; nil if the change does not apply to it. It may be asked more than once.
  package init(
    of register: [UInt8],
    clusterCount: Int,
    proposer: UInt64,
    mark: UInt64,
    _ decide: @escaping @Sendable (QuorumState) -> [UInt8]?
  ) {
    keys = QuorumKeys(of: register)
    self.clusterCount = clusterCount
    self.proposer = proposer
    self.mark = mark
    self.decide = decide
  }

  private var majority: Int { rules.quorumSize(clusterCount) }

  /// Begins an attempt: ask every cluster this.
  package mutating func begin() -> RoostWire.TransactionOperation {
    // Other writers advance the counter while this one backs off. A growing step lets it overtake
    // them instead of starving.
    let step: UInt64 = 1 << min(attemptCount, 16)
    attemptCount += 1
    ballot = Ballot(counter: max(ballot.counter, highestCounter) + step, proposer: proposer)
    newest = nil
    startRound(.preparing)
    return RoostWire.TransactionOperation(
      compares: [Compare(.value(key: keys.promised, ballot.encoded()), .less)],
      then: [
        .put(Put(key: keys.promised, value: ballot.encoded())), .get(Get(key: keys.accepted)),
      ],
      otherwise: [.get(Get(key: keys.promised))]
    )
  }

  private mutating func startRound(_ phase: Phase) {
    self.phase = phase
    round += 1
    yes = []
    no = []
    hasConflict = false
  }

  /// Takes in a cluster's answer to the question of a round; nil: there will be none.
  package mutating func didAnswer(
    _ cluster: Int,
    round: UInt64,
    _ reply: TransactionReply?
  ) -> Next {
    guard round == self.round, !yes.contains(cluster), !no.contains(cluster) else { return .wait }
    switch phase {
    case .idle: return .wait
    case .preparing:
      if let reply, reply.succeeded {
        yes.insert(cluster)
        if let found = Self.accepted(in: reply.results.last),
          found.ballot > newest?.ballot ?? Ballot()
        {
          newest = found
        }
      } else {
        recordRejection(cluster, reply)
      }
      if yes.count >= majority { return propose() }
    case .accepting(let state):
      if reply?.succeeded == true { yes.insert(cluster) } else { recordRejection(cluster, reply) }
      if yes.count >= majority {
        phase = .idle
        return .done(state)
      }
    }
    // After a conflict, don't wait for the remaining minority: it may be down.
    let isPreempted = hasConflict && yes.count + no.count >= majority
    guard isPreempted || clusterCount - no.count < majority else { return .wait }
    phase = .idle
    return .retry
  }

  /// Learns from a refusal how great a ballot must be.
  private mutating func recordRejection(_ cluster: Int, _ reply: TransactionReply?) {
    no.insert(cluster)
    guard case .value(_, let promised?)? = reply?.results.first else { return }
    var input = promised.value.span
    guard let greater = try? Ballot(decoding: &input) else { return }
    hasConflict = true
    highestCounter = max(highestCounter, greater.counter)
  }

  private mutating func propose() -> Next {
    let found = newest?.state ?? QuorumState()
    var next = found
    if let earlier = proposals.first(where: { found.marks.contains($0.marks[0]) }) {
      // An earlier attempt reached at least one cluster. Make sure that a majority accepts it.
      startRound(.accepting(result: earlier))
    } else {
      let mayBeEvicted = proposals.contains {
        $0.version + UInt64(found.marks.count) <= found.version
      }
      guard !mayBeEvicted, let value = decide(found) else {
        phase = .idle
        return proposals.isEmpty ? .rejected(found) : .unknown(found)
      }
      next.version += 1
      next.value = value
      next.marks = [mark &+ UInt64(proposals.count)] + found.marks.prefix(QuorumState.markLimit - 1)
      proposals.append(next)
      startRound(.accepting(result: next))
    }
    return .send(
      RoostWire.TransactionOperation(
        compares: rules.acceptConditions(keys.promised, ballot.encoded()),
        then: [
          .put(Put(key: keys.promised, value: ballot.encoded())),
          .put(Put(key: keys.accepted, value: ballot.encoded() + next.encoded())),
        ],
        otherwise: [.get(Get(key: keys.promised))]
      )
    )
  }

  fileprivate static func accepted(in reply: Reply?) -> (ballot: Ballot, state: QuorumState)? {
    guard case .value(_, let found?)? = reply else { return nil }
    var input = found.value.span
    guard let ballot = try? Ballot(decoding: &input),
      let state = try? QuorumState(decodingAll: input.copied())
    else { return nil }
    return (ballot, state)
  }
}

/// A look at a register that changes nothing, and disturbs nobody who does.
///
/// It sees every state that a majority accepted before it began, or a later one; that may be one which only some have accepted.
package struct QuorumRead: Sendable {
  private let keys: QuorumKeys
  private let clusterCount: Int
  private var responded: Set<Int> = []
  private var lost: Set<Int> = []
  private var newest: (ballot: Ballot, state: QuorumState)?

  package init(at register: [UInt8], clusterCount: Int) {
    keys = QuorumKeys(of: register)
    self.clusterCount = clusterCount
  }

  /// What every cluster is asked.
  package var request: RoostWire.TransactionOperation {
    RoostWire.TransactionOperation(then: [.get(Get(key: keys.accepted))])
  }

  /// Takes in a cluster's answer; `again` if no majority can be heard.
  package mutating func didAnswer(_ cluster: Int, _ reply: TransactionReply?) -> QuorumChange.Next {
    if let reply {
      responded.insert(cluster)
      if let found = QuorumChange.accepted(in: reply.results.last),
        found.ballot > newest?.ballot ?? Ballot()
      {
        newest = found
      }
    } else {
      lost.insert(cluster)
    }
    if responded.count > clusterCount / 2 { return .done(newest?.state ?? QuorumState()) }
    return clusterCount - lost.count > clusterCount / 2 ? .wait : .retry
  }
}

/// Where a cluster keeps its part of a register.
private struct QuorumKeys: Sendable {
  let promised: [UInt8]
  let accepted: [UInt8]

  init(of register: [UInt8]) {
    promised = register + Array("/promised".utf8)
    accepted = register + Array("/accepted".utf8)
  }
}

extension Ballot: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    counter = try input.read(UInt64.self).byteSwapped
    proposer = try input.read(UInt64.self).byteSwapped
  }

  /// The greater number first, so that clusters can compare the bytes.
  func encode(into output: inout [UInt8]) {
    output.append(littleEndian: counter.byteSwapped)
    output.append(littleEndian: proposer.byteSwapped)
  }
}

extension QuorumState: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    version = try input.read()
    value = try input.readPrefixedBytes("value", limit: CommandLimits.valueByteCount)
    let count = Int(try input.read(UInt8.self))
    guard count <= Self.markLimit else { throw .invalid("number of marks") }
    for _ in 0..<count { marks.append(try input.read()) }
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: version)
    output.append(prefixed: value)
    output.append(UInt8(marks.count))
    for mark in marks { output.append(littleEndian: mark) }
  }
}

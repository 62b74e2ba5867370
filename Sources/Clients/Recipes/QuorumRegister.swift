package import RoostBase
package import RoostWire

/// The state of a register that is replicated across independent clusters.
package struct QuorumState: Hashable, Sendable {
  /// The number of changes applied to the register.
  package var version: UInt64 = 0
  package var value: [UInt8] = []
  /// The IDs of the most recent proposals, newest first, one per version.
  ///
  /// A writer that didn't learn the outcome of its proposal looks for its ID here.
  package var proposalIDs: [UInt64] = []

  package static let maxProposalIDs = 128
  /// The maximum value size that leaves space for the ballot, the version, and all proposal IDs.
  package static let maxValueSize = CommandLimits.valueByteCount - 8 * maxProposalIDs - 64

  package init() {}
}

/// A Paxos ballot number, which is unique to each attempt and totally ordered.
struct Ballot: Hashable, Comparable, Sendable {
  static let byteCount = 16

  var counter: UInt64 = 0
  var proposer: UInt64 = 0

  static func < (lhs: Ballot, rhs: Ballot) -> Bool {
    (lhs.counter, lhs.proposer) < (rhs.counter, rhs.proposer)
  }
}

/// A Paxos proposer for one change to a register, with each cluster acting as a durable acceptor.
///
/// Each cluster stores its highest promised ballot in the `promised` key, and a ballot and state in
/// the `accepted` key. Ordinary transactions compare and update both keys atomically, so no server
/// support is needed.
///
/// 1. *Prepare b*: If `promised` < b, the cluster sets it to b and returns `accepted`.
/// 2. Once a majority has promised, the accepted state with the highest ballot is the latest that
///    could have been chosen. The proposer derives the next state from it, or proposes it unchanged
///    if it already contains the proposal ID of an earlier attempt. If that ID could have been
///    evicted, the outcome is unknown.
/// 3. *Accept b*: If `promised` <= b, the cluster stores b and the state in `accepted`. The change
///    is committed once a majority has accepted it.
///
/// Any later prepare quorum overlaps that majority, so every later state descends from this one.
package struct QuorumChange: Sendable {
  /// The action for the caller to take after a reply.
  package enum Action: Sendable {
    case wait
    /// Send this transaction to every cluster.
    case send(RoostWire.TransactionOperation)
    /// The operation succeeded with the given state.
    case done(QuorumState)
    /// The change does not apply to the newest state.
    case rejected(QuorumState)
    /// An earlier attempt may have taken effect, and the given state doesn't show whether it did.
    case unknown(QuorumState)
    /// The attempt was preempted or couldn't reach a majority, so call ``begin()`` after a random
    /// backoff.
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
  private let baseProposalID: UInt64
  /// Computes the new value from a state, or returns `nil` to reject the change.
  private let transform: @Sendable (QuorumState) -> [UInt8]?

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
  private var acks: Set<Int> = []
  private var rejections: Set<Int> = []
  /// The accepted state with the highest ballot among the prepare replies.
  private var newest: (ballot: Ballot, state: QuorumState)?
  /// The current round number, used to ignore replies from earlier rounds.
  package private(set) var round: UInt64 = 0
  var rules = SafetyRules()

  /// Creates a proposer for one change.
  ///
  /// - Parameters:
  ///   - register: The key prefix under which each cluster stores the register.
  ///   - clusterCount: The number of clusters.
  ///   - proposer: An ID that is unique to this proposer.
  ///   - baseProposalID: A random number from which each proposal's unique ID is derived.
  ///   - transform: Computes the new value from a state, or returns `nil` to reject the change. It
  ///     may be called more than once.
  package init(
    of register: [UInt8],
    clusterCount: Int,
    proposer: UInt64,
    baseProposalID: UInt64,
    _ transform: @escaping @Sendable (QuorumState) -> [UInt8]?
  ) {
    keys = QuorumKeys(of: register)
    self.clusterCount = clusterCount
    self.proposer = proposer
    self.baseProposalID = baseProposalID
    self.transform = transform
  }

  private var majority: Int { rules.quorumSize(clusterCount) }

  /// Starts an attempt and returns the prepare transaction to send to every cluster.
  package mutating func begin() -> RoostWire.TransactionOperation {
    // Other proposers raise the ballot counter during a backoff. Double the increment with each
    // attempt so that this proposer eventually overtakes them instead of starving.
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
    acks = []
    rejections = []
    hasConflict = false
  }

  /// Handles a cluster's reply for `round`, where `nil` means that the request failed.
  package mutating func handleReply(
    _ cluster: Int,
    round: UInt64,
    _ reply: TransactionReply?
  ) -> Action {
    guard round == self.round, !acks.contains(cluster), !rejections.contains(cluster) else {
      return .wait
    }
    switch phase {
    case .idle: return .wait
    case .preparing:
      if let reply, reply.succeeded {
        acks.insert(cluster)
        if let candidate = Self.accepted(in: reply.results.last),
          candidate.ballot > newest?.ballot ?? Ballot()
        {
          newest = candidate
        }
      } else {
        recordRejection(cluster, reply)
      }
      if acks.count >= majority { return propose() }
    case .accepting(let state):
      if reply?.succeeded == true { acks.insert(cluster) } else { recordRejection(cluster, reply) }
      if acks.count >= majority {
        phase = .idle
        return .done(state)
      }
    }
    // After a conflict, don't wait for the remaining minority: it may be down.
    let isPreempted = hasConflict && acks.count + rejections.count >= majority
    guard isPreempted || clusterCount - rejections.count < majority else { return .wait }
    phase = .idle
    return .retry
  }

  /// Records a rejection and the competing ballot that the next attempt must exceed.
  private mutating func recordRejection(_ cluster: Int, _ reply: TransactionReply?) {
    rejections.insert(cluster)
    guard case .value(_, let promised?)? = reply?.results.first else { return }
    var input = promised.value.span
    guard let promisedBallot = try? Ballot(decoding: &input) else { return }
    hasConflict = true
    highestCounter = max(highestCounter, promisedBallot.counter)
  }

  private mutating func propose() -> Action {
    let current = newest?.state ?? QuorumState()
    var next = current
    if let earlier = proposals.first(where: { current.proposalIDs.contains($0.proposalIDs[0]) }) {
      // An earlier attempt reached at least one cluster. Make sure that a majority accepts it.
      startRound(.accepting(result: earlier))
    } else {
      let mayBeEvicted = proposals.contains {
        $0.version + UInt64(current.proposalIDs.count) <= current.version
      }
      guard !mayBeEvicted, let value = transform(current) else {
        phase = .idle
        return proposals.isEmpty ? .rejected(current) : .unknown(current)
      }
      next.version += 1
      next.value = value
      next.proposalIDs =
        [baseProposalID &+ UInt64(proposals.count)]
        + current.proposalIDs.prefix(QuorumState.maxProposalIDs - 1)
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
    guard case .value(_, let entry?)? = reply else { return nil }
    var input = entry.value.span
    guard let ballot = try? Ballot(decoding: &input),
      let state = try? QuorumState(decodingAll: input.copied())
    else { return nil }
    return (ballot, state)
  }
}

/// A read of a register that writes nothing and therefore never preempts a proposer.
///
/// The result is at least as recent as any state that a majority accepted before the read began. It
/// may be a state that only a minority has accepted.
package struct QuorumRead: Sendable {
  private let keys: QuorumKeys
  private let clusterCount: Int
  private var responded: Set<Int> = []
  private var failed: Set<Int> = []
  private var newest: (ballot: Ballot, state: QuorumState)?

  package init(at register: [UInt8], clusterCount: Int) {
    keys = QuorumKeys(of: register)
    self.clusterCount = clusterCount
  }

  /// The transaction to send to every cluster.
  package var request: RoostWire.TransactionOperation {
    RoostWire.TransactionOperation(then: [.get(Get(key: keys.accepted))])
  }

  /// Handles a cluster's reply, returning `.retry` if a majority can no longer respond.
  package mutating func handleReply(
    _ cluster: Int,
    _ reply: TransactionReply?
  ) -> QuorumChange.Action {
    if let reply {
      responded.insert(cluster)
      if let candidate = QuorumChange.accepted(in: reply.results.last),
        candidate.ballot > newest?.ballot ?? Ballot()
      {
        newest = candidate
      }
    } else {
      failed.insert(cluster)
    }
    if responded.count > clusterCount / 2 { return .done(newest?.state ?? QuorumState()) }
    return clusterCount - failed.count > clusterCount / 2 ? .wait : .retry
  }
}

/// The keys in which each cluster stores its acceptor state.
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

  /// Encodes the ballot in big-endian order so that clusters can compare ballots bytewise.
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
    guard count <= Self.maxProposalIDs else { throw .invalid("proposal ID count") }
    for _ in 0..<count { proposalIDs.append(try input.read()) }
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: version)
    output.append(prefixed: value)
    output.append(UInt8(proposalIDs.count))
    for proposalID in proposalIDs { output.append(littleEndian: proposalID) }
  }
}

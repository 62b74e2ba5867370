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
  var counter: UInt64 = 0
  var proposer: UInt64 = 0

  /// The same proposer's next ballot.
  var successor: Ballot { Ballot(counter: counter.addingSaturating(1), proposer: proposer) }

  static func < (lhs: Ballot, rhs: Ballot) -> Bool {
    (lhs.counter, lhs.proposer) < (rhs.counter, rhs.proposer)
  }
}

/// A ballot that a majority has promised, and the state that its next proposal must derive from.
///
/// A promise must be used at most once, because a ballot must not have two proposals.
package struct QuorumPromise: Sendable {
  fileprivate let ballot: Ballot
  fileprivate let state: QuorumState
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
///
/// Accepting b also promises b + 1, so the proposer's next change can skip the prepare (CASPaxos,
/// section 2.2.1).
package struct QuorumChange: Sendable {
  /// The action for the caller to take after a reply.
  package enum Action: Sendable {
    case wait
    /// Send this transaction to every cluster.
    case send(RoostWire.TransactionOperation)
    /// The operation succeeded with the given state.
    case done(QuorumState)
    /// The change does not apply to the given state, and none of its attempts will take effect.
    case rejected(QuorumState)
    /// Too many clusters have an unexpired value for a change that requires an empty register.
    case occupied
    /// An earlier attempt may have taken effect, and the register no longer shows whether it did.
    case unknown
    /// The attempt was preempted or couldn't reach a majority, so call `begin` after a backoff.
    ///
    /// Late replies can still complete the attempt until then.
    case retry
  }

  /// The optional behaviors of a change.
  package struct Options: Sendable {
    /// Whether each attempt applies the change again, even if an earlier one took effect.
    var isIdempotent = false
    /// Whether to commit the state that rejects the change, which supersedes unfinished proposals.
    var confirmsRejection = false
    /// The time in milliseconds after which a value reads as empty, or `nil` if it never does.
    ///
    /// A cluster that accepts a nonempty value also writes a `lease` key with this TTL.
    var ttl: UInt64?
    /// Whether to prepare only on clusters without a lease, to avoid preempting its holder.
    var requiresEmpty = false

    package init() {}
  }

  /// The quorum size and checks that agreement depends on.
  struct SafetyRules: Sendable {
    /// Returns how many of the given number of clusters form a quorum.
    var quorumSize: @Sendable (Int) -> Int = { $0 / 2 + 1 }
    /// Returns the conditions under which a cluster accepts an encoded ballot.
    var acceptConditions: @Sendable ([UInt8], [UInt8]) -> [Compare] = { promisedKey, ballot in
      [Compare(.value(key: promisedKey, ballot), .lessOrEqual)]
    }
    /// Returns whether the newest value has expired, given whether its own cluster and any cluster
    /// lack a lease.
    var isExpired: @Sendable (Bool, Bool) -> Bool = { own, _ in own }
  }

  private enum Phase: Sendable {
    case idle
    case preparing
    case accepting(QuorumState, then: Action)
  }

  private enum Vote: Sendable {
    case yes
    /// The cluster has promised a higher ballot.
    case preempted
    /// The cluster has a lease, and the change requires an empty register.
    case leased
    /// The request failed and may or may not have been executed.
    case failed
  }

  private let keys: QuorumKeys
  private let proposer: UInt64
  private let baseProposalID: UInt64
  private let options: Options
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
  private var mayHaveEarlierAccept = false
  private var phase = Phase.idle
  /// Each cluster's reply to the current round, or `nil` if it hasn't replied.
  private var votes: [Vote?]
  private var hasRequestedRetry = false
  /// The accepted state with the highest ballot among the prepare replies.
  private var newest: (ballot: Ballot, state: QuorumState, hasLease: Bool)?
  private var sawMissingLease = false
  /// The current round number, used to ignore replies from earlier rounds.
  package private(set) var round: UInt64 = 0
  /// The promise for the next change, once this one is done.
  private(set) var promise: QuorumPromise?
  var rules = SafetyRules()

  /// Creates a proposer for one change.
  ///
  /// - Parameters:
  ///   - register: The key prefix under which each cluster stores the register.
  ///   - clusterCount: The number of clusters.
  ///   - ids: An ID that is unique to this proposer, and a random number from which each proposal's
  ///     unique ID is derived.
  ///   - options: The optional behaviors.
  ///   - transform: Computes the new value from a state, or returns `nil` to reject the change. It
  ///     may be called more than once.
  package init(
    of register: [UInt8],
    clusterCount: Int,
    ids: (proposer: UInt64, baseProposal: UInt64),
    options: Options = Options(),
    _ transform: @escaping @Sendable (QuorumState) -> [UInt8]?
  ) {
    keys = QuorumKeys(of: register)
    votes = Array(repeating: nil, count: clusterCount)
    (proposer, baseProposalID) = ids
    self.options = options
    self.transform = transform
  }

  /// Whether a competing writer was the reason that a cluster rejected the current round.
  var hasConflict: Bool { count(.preempted) + count(.leased) > 0 }

  /// Whether any cluster may have accepted one of this change's proposals.
  var mayBeAccepted: Bool {
    guard case .accepting = phase else { return mayHaveEarlierAccept }
    return mayHaveEarlierAccept || count(.preempted) < votes.count
  }

  /// Whether a change that isn't idempotent may have taken effect or may still do so.
  var mayTakeEffect: Bool { mayBeAccepted && !proposals.isEmpty }

  /// Returns a random delay in nanoseconds that gives a competing attempt time to finish.
  func backoff(afterRoundTrip roundTrip: UInt64, _ random: inout SplitMix64) -> UInt64 {
    let unit = max(roundTrip, 1_000_000)
    return unit / 2 + random.below(unit << UInt64(min(attemptCount, 6)))
  }

  /// Starts an attempt and returns the prepare transaction to send to every cluster.
  ///
  /// `minCounter` is a guess at the highest ballot counter in use. A wrong guess costs a round trip
  /// but doesn't affect safety.
  package mutating func begin(above minCounter: UInt64 = 0) -> RoostWire.TransactionOperation {
    // Other proposers raise the ballot counter during a backoff. Double the increment with each
    // attempt so that this proposer eventually overtakes them instead of starving.
    let step: UInt64 = 1 << min(attemptCount, 16)
    attemptCount += 1
    let counter = max(ballot.counter, highestCounter, minCounter).addingSaturating(step)
    ballot = Ballot(counter: counter, proposer: proposer)
    newest = nil
    sawMissingLease = false
    // A lease on a minority may be left over, and only a full prepare can tell.
    let isUndecided = count(.leased) > 0 && count(.preempted) == 0
    startRound(.preparing)
    var compares = [Compare(.value(key: keys.promised, ballot.encoded()), .less)]
    if options.requiresEmpty, !isUndecided, !mayBeAccepted {
      compares.append(Compare(.exists(key: keys.lease, false)))
    }
    return RoostWire.TransactionOperation(
      compares: compares,
      then: [
        .get(Get(key: keys.accepted)), .get(Get(key: keys.lease)),
        .put(Put(key: keys.promised, value: ballot.encoded())),
      ],
      otherwise: [.get(Get(key: keys.promised))]
        + (compares.count > 1 ? [.get(Get(key: keys.lease))] : [])
    )
  }

  /// Starts the first attempt without a prepare, or returns `nil` if the change doesn't apply.
  mutating func begin(with promise: QuorumPromise) -> RoostWire.TransactionOperation? {
    guard let value = transform(promise.state) else { return nil }
    ballot = promise.ballot
    return propose(value, after: promise.state)
  }

  /// Handles a cluster's reply for `round`, where `nil` means that the request failed.
  ///
  /// The reply must have passed ``isReadable(_:)``.
  package mutating func handleReply(
    _ cluster: Int,
    round: UInt64,
    _ reply: TransactionReply?
  ) -> Action {
    if case .idle = phase { return .wait }
    guard round == self.round, votes[cluster] == nil else { return .wait }
    votes[cluster] = reply.map { record($0) } ?? .failed
    let majority = rules.quorumSize(votes.count)
    let yesCount = count(.yes)
    if yesCount >= majority {
      guard case .accepting(let state, let action) = phase else { return propose() }
      if case .done = action { promise = QuorumPromise(ballot: ballot.successor, state: state) }
      return finish(action)
    }
    if votes.count - count(.leased) < majority { return finish(.occupied) }
    // After a conflict, don't wait for the remaining minority: it may be down.
    let replyCount = votes.count { $0 != nil }
    let isPreempted = hasConflict && replyCount >= majority
    guard !hasRequestedRetry, isPreempted || votes.count - (replyCount - yesCount) < majority
    else { return .wait }
    hasRequestedRetry = true
    return .retry
  }

  /// Returns whether the acceptor state in a reply can be decoded.
  static func isReadable(_ reply: TransactionReply) -> Bool {
    guard let bytes = value(reply.results.first) else { return true }
    return reply.succeeded ? decodeAccepted(bytes) != nil : (try? Ballot(decodingAll: bytes)) != nil
  }

  // MARK: Rounds

  private func count(_ vote: Vote) -> Int { votes.count { $0 == vote } }

  private mutating func startRound(_ phase: Phase) {
    mayHaveEarlierAccept = mayBeAccepted
    if !mayHaveEarlierAccept { proposals = [] }
    self.phase = phase
    round += 1
    votes = votes.map { _ in nil }
    hasRequestedRetry = false
  }

  private mutating func finish(_ action: Action) -> Action {
    mayHaveEarlierAccept = mayBeAccepted
    phase = .idle
    return action
  }

  /// Records the acceptor state in a reply and returns the cluster's vote.
  private mutating func record(_ reply: TransactionReply) -> Vote {
    let bytes = Self.value(reply.results.first)
    let hasLease = Self.value(reply.results.dropFirst().first) != nil
    guard reply.succeeded else {
      let promised = bytes.flatMap { try? Ballot(decodingAll: $0) }
      highestCounter = max(highestCounter, promised?.counter ?? 0)
      return hasLease ? .leased : .preempted
    }
    if !hasLease { sawMissingLease = true }
    if let (ballot, state) = bytes.flatMap(Self.decodeAccepted), ballot > newest?.ballot ?? Ballot()
    {
      newest = (ballot, state, hasLease)
    }
    return .yes
  }

  private mutating func propose() -> Action {
    var current = newest?.state ?? QuorumState()
    if options.ttl != nil, rules.isExpired(newest?.hasLease != true, sawMissingLease) {
      current.value = []
    }
    if let earlier = proposals.first(where: { current.proposalIDs.contains($0.proposalIDs[0]) }) {
      // An earlier attempt reached at least one cluster. Make sure that a majority accepts it.
      return .send(accept(current, then: .done(earlier)))
    }
    let idCount = UInt64(current.proposalIDs.count)
    let mayBeEvicted = proposals.contains {
      $0.version.addingSaturating(idCount) <= current.version
    }
    if mayBeEvicted { return finish(.unknown) }
    if let value = transform(current) { return .send(propose(value, after: current)) }
    guard options.confirmsRejection || mayBeAccepted else { return finish(.rejected(current)) }
    return .send(accept(current, then: .rejected(current)))
  }

  private mutating func propose(
    _ value: [UInt8],
    after current: QuorumState
  ) -> RoostWire.TransactionOperation {
    var next = QuorumState()
    next.version = current.version &+ 1
    next.value = value
    if !options.isIdempotent {
      next.proposalIDs =
        [baseProposalID &+ round] + current.proposalIDs.prefix(QuorumState.maxProposalIDs - 1)
    }
    let transaction = accept(next, then: .done(next))
    if !options.isIdempotent { proposals.append(next) }
    return transaction
  }

  private mutating func accept(
    _ state: QuorumState,
    then action: Action
  ) -> RoostWire.TransactionOperation {
    startRound(.accepting(state, then: action))
    var operations: [Operation] = [
      .put(Put(key: keys.promised, value: ballot.successor.encoded())),
      .put(Put(key: keys.accepted, value: ballot.encoded() + state.encoded())),
    ]
    if let ttl = options.ttl {
      let lease = Put(key: keys.lease, value: [], options: .init(lifetime: .milliseconds(ttl)))
      operations.append(state.value.isEmpty ? .delete(Delete(key: keys.lease)) : .put(lease))
    }
    return RoostWire.TransactionOperation(
      compares: rules.acceptConditions(keys.promised, ballot.encoded()),
      then: operations,
      otherwise: [.get(Get(key: keys.promised))]
    )
  }

  private static func value(_ reply: Reply?) -> [UInt8]? {
    guard case .value(_, let entry?)? = reply else { return nil }
    return entry.value
  }

  private static func decodeAccepted(_ bytes: [UInt8]) -> (Ballot, QuorumState)? {
    var input = bytes.span
    guard let ballot = try? Ballot(decoding: &input),
      let state = try? QuorumState(decodingAll: input.copied())
    else { return nil }
    return (ballot, state)
  }
}

/// The keys in which each cluster stores its acceptor state.
struct QuorumKeys: Sendable {
  let promised: [UInt8]
  let accepted: [UInt8]
  let lease: [UInt8]

  init(of register: [UInt8]) {
    promised = register + Array("/promised".utf8)
    accepted = register + Array("/accepted".utf8)
    lease = register + Array("/lease".utf8)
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

extension UInt64 {
  /// Adds without overflow, because counters are read from keys that anyone may have written.
  fileprivate func addingSaturating(_ other: UInt64) -> UInt64 {
    self + Swift.min(other, .max - self)
  }
}

import RoostBase

/// Chooses the endpoint that gets the client's calls and watches.
struct NodeSelector: Sendable {
  /// Something that happened to an endpoint.
  enum Event: Sendable {
    case didFail
    /// The connection attempt is overdue, but continues.
    case didStall
    /// Another node has named this one as the leader.
    case didRedirectHere
    /// The node has rejected a request that any other node might serve.
    case didRefuse
    /// The node has rejected a request for lack of a leader, which the next endpoint may have been.
    case didMissLeader
    case didRefuseWatches
    case didRespond
  }

  enum Action: Equatable, Sendable {
    case none
    /// Connect to the endpoint if necessary, and request its node's status.
    case probe(Int)
  }

  private static let reconnectDelay = Duration.milliseconds(100)

  private(set) var preferred: Int { didSet { candidate = nil } }
  /// The endpoint that becomes the preferred one as soon as its node responds.
  private(set) var candidate: Int?
  /// The endpoint to try after each one.
  private var successors: [Int]
  /// The earliest time of each endpoint's next connection attempt.
  private(set) var retryTimes: [Instant]

  init(count: Int, settings: ClientSettings, random: inout SplitMix64) {
    var order = Array(0..<count)
    if !settings.prefersFirstEndpoint {
      // If all clients used one order, a rolling restart would collect them on one member.
      for index in order.indices { order.swapAt(index, Int(random.below(UInt64(index + 1)))) }
    }
    preferred = order[0]
    successors = order
    retryTimes = Array(repeating: Instant(nanoseconds: 0), count: count)
    for (position, index) in order.enumerated() {
      successors[index] = order[(position + 1) % count]
    }
  }

  mutating func handle(_ event: Event, at index: Int, now: Instant) -> Action {
    switch event {
    case .didFail:
      retryTimes[index] = now.advanced(by: Self.reconnectDelay)
      fallthrough
    case .didStall:
      if index == preferred { preferred = endpoint(after: index, now: now) }
      if index == candidate { return probeCandidate(after: index, now: now) }
    case .didRedirectHere: preferred = index
    case .didRefuse: if index == preferred { preferred = endpoint(after: index, now: now) }
    case .didMissLeader:
      if index == preferred, candidate == nil { return probeCandidate(after: index, now: now) }
    case .didRefuseWatches: if index == preferred { preferred = successors[index] }
    case .didRespond: if index == candidate { preferred = index }
    }
    return .none
  }

  mutating func stopSearching() { candidate = nil }

  /// Returns the next endpoint, skipping those in backoff.
  private func endpoint(after index: Int, now: Instant) -> Int {
    let order = sequence(first: successors[index]) { successors[$0] }
    return order.prefix(successors.count).first { now >= retryTimes[$0] } ?? successors[index]
  }

  private mutating func probeCandidate(after index: Int, now: Instant) -> Action {
    let next = endpoint(after: index, now: now)
    candidate = next == preferred ? nil : next
    return candidate.map { .probe($0) } ?? .none
  }
}

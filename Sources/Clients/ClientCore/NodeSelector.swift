import RoostBase

/// Chooses the node that gets the client's calls and watches.
///
/// The client measures a node with a *probe*, which is a request for the node's status. The reply
/// says whether the node can serve requests, and gives its *lag*: the time since the node was last
/// known to be up to date with the leader. A node is *current* while its lag is small.
///
/// The client stays on its *preferred* endpoint while probes show that the node is current.
/// Otherwise, it probes the other endpoints in turn, and moves if one of them is better. A DNS name
/// or a load balancer can lead to several nodes, so if no node is current, the client also opens a
/// second, *spare* connection to one of the endpoints. It keeps using the preferred endpoint during
/// the search, so a search that finds no better node interrupts no calls.
struct NodeSelector: Sendable {
  /// A node's reply to a probe.
  struct Report: Sendable {
    /// The report of a node that can't be reached, or has just rejected a request.
    fileprivate static let worst = Report(canServe: false, lagNanoseconds: .max)

    let canServe: Bool
    /// The nanoseconds since the node was last known to be current.
    let lagNanoseconds: UInt64
  }

  /// Something that happened to an endpoint or to the spare connection.
  enum Event: Sendable {
    case didFail
    /// The connection attempt is overdue, but continues.
    case didStall
    /// Another node has named this one as the leader.
    case didRedirectHere
    /// The node has rejected a request that any other node might serve.
    case didRefuse
    /// The node has rejected a request because it has no leader.
    ///
    /// The next endpoint may be the leader that failed, so the client probes it before moving
    /// there.
    case didMissLeader
    /// The node has replied to a probe.
    ///
    /// `isInUse` is whether the node has calls or watches that another node could serve.
    case didReport(Report, isInUse: Bool)
    /// The spare connection has taken the place of the endpoint's own.
    case didAdoptSpare
  }

  enum Action: Equatable, Sendable {
    case none
    /// Connect to the endpoint if necessary, and request its node's status.
    case probe(Int)
    /// Move the endpoint's watches, lock waits, and reads to the preferred endpoint.
    case leave(Int)
    case openSpare(to: Int)
    case closeSpare
  }

  private enum Spare: Sendable {
    case closed
    case probing
    /// The spare has reached a better node, and waits for the calls on the connection it replaces.
    case waiting(until: Instant)
  }

  private struct Entry: Sendable {
    /// The endpoint to try after this one.
    var successor = 0
    var retryAt = Instant(nanoseconds: 0)
    /// The latest report, or that of a healthy node if the endpoint hasn't been tried yet.
    var report = Report(canServe: true, lagNanoseconds: 0)
    /// The time until which the report counts as evidence that the endpoint is reachable.
    ///
    /// A spare connection is opened only to an endpoint whose report hasn't expired.
    var reportExpiry = Instant(nanoseconds: 0)
  }

  private static let reconnectDelay = Duration.milliseconds(100)
  /// The bounds of the time between two spare connections, which doubles each time.
  private static let spareDelays = Duration.milliseconds(200)...Duration.seconds(5)

  private let settings: ClientSettings
  private var entries: [Entry]
  private var random: SplitMix64
  private(set) var preferred: Int { didSet { candidate = nil } }
  /// The endpoint that the search is probing, and the report that its node must improve on for the
  /// client to move there.
  private var candidate: (index: Int, baseline: Report)?
  private var spare = Spare.closed
  /// The endpoint of the latest spare connection.
  private var spareEndpoint = 0
  private var spareDelay = spareDelays.lowerBound
  private var nextSpareAt = Instant(nanoseconds: 0)

  init(count: Int, settings: ClientSettings, random: SplitMix64) {
    self.settings = settings
    self.random = random
    var order = Array(0..<count)
    if !settings.prefersFirstEndpoint {
      // If all clients used one order, a rolling restart would collect them on one member.
      for index in order.indices { order.swapAt(index, Int(self.random.below(UInt64(index + 1)))) }
    }
    preferred = order[0]
    entries = Array(repeating: Entry(), count: count)
    for (position, index) in order.enumerated() {
      entries[index].successor = order[(position + 1) % count]
    }
  }

  // MARK: Properties

  /// The index that stands for the spare connection, which follows those of the endpoints.
  var spareIndex: Int { entries.count }

  /// The endpoint whose connection the spare is about to replace, or `nil` if there is none.
  ///
  /// The old connection gets no new requests, and its calls have until the deadline to finish.
  var replacement: (index: Int, deadline: Instant)? {
    if case .waiting(let deadline) = spare { (spareEndpoint, deadline) } else { nil }
  }

  func isCandidate(_ index: Int) -> Bool { index == candidate?.index }

  /// Returns the earliest time of an endpoint's next connection attempt.
  func retryTime(of index: Int) -> Instant { entries[index].retryAt }

  /// Returns whether a node is too far behind for its watches.
  func isStale(_ report: Report) -> Bool {
    report.lagNanoseconds > settings.quorumTimeout.wholeNanoseconds
  }

  /// Returns whether a node is further behind than an election or a long distance explains.
  private func isBehind(_ report: Report) -> Bool {
    report.lagNanoseconds > settings.quorumTimeout.wholeNanoseconds / 3
  }

  /// Compares two nodes, with a margin that keeps a client from alternating between similar ones.
  private func isBetter(_ report: Report, than other: Report) -> Bool {
    report.canServe
      && (!other.canServe || isBehind(other) && report.lagNanoseconds < other.lagNanoseconds / 3)
  }

  // MARK: Events

  mutating func handle(_ event: Event, at index: Int, now: Instant) -> Action {
    guard index != spareIndex else { return handleSpare(event, now: now) }
    switch event {
    case .didFail:
      entries[index].retryAt = now.advanced(by: Self.reconnectDelay)
      fallthrough
    case .didStall:
      entries[index].report = .worst
      entries[index].reportExpiry = now
      if index == preferred { preferred = endpoint(after: index, now: now) }
      guard let candidate, index == candidate.index else { return .none }
      return search(after: index, improving: candidate.baseline, now: now)
    case .didRedirectHere:
      preferred = index
      return .none
    case .didRefuse:
      if index == preferred { preferred = endpoint(after: index, now: now) }
      return openSpareIfDue(now: now)
    case .didMissLeader:
      guard index == preferred, candidate == nil else { return .none }
      return search(after: index, improving: .worst, now: now)
    case .didReport(let report, let isInUse):
      entries[index].report = report
      entries[index].reportExpiry = now.advanced(by: settings.quorumTimeout)
      return didReport(at: index, isInUse: isInUse, now: now)
    case .didAdoptSpare:
      entries[index] = Entry(successor: entries[index].successor)
      preferred = index
      spare = .closed
      return .none
    }
  }

  mutating func stopSearching() {
    candidate = nil
    spare = .closed
  }

  private mutating func didReport(at index: Int, isInUse: Bool, now: Instant) -> Action {
    let report = entries[index].report
    if let candidate, index == candidate.index {
      guard isBetter(report, than: candidate.baseline) else {
        return search(after: index, improving: candidate.baseline, now: now)
      }
      let previous = exchange(&preferred, with: index)
      return isStale(entries[previous].report) ? .leave(previous) : .none
    }
    guard isInUse, isStale(report) else { return .none }
    guard index == preferred else { return .leave(index) }
    return candidate == nil ? search(after: index, improving: report, now: now) : .none
  }

  private mutating func handleSpare(_ event: Event, now: Instant) -> Action {
    switch event {
    case .didReport(let report, _):
      guard case .probing = spare else { return .none }
      guard isBetter(report, than: entries[preferred].report) else {
        spare = .closed
        return .closeSpare
      }
      spare = .waiting(until: now.advanced(by: settings.idleTimeout))
      return .leave(exchange(&preferred, with: spareEndpoint))
    case .didFail: spare = .closed
    case .didStall, .didRedirectHere, .didRefuse, .didMissLeader, .didAdoptSpare: break
    }
    return .none
  }

  // MARK: Searching

  /// Returns all endpoints in the order in which they follow one, which comes last.
  private func endpoints(after index: Int) -> some Sequence<Int> {
    sequence(first: entries[index].successor) { entries[$0].successor }.prefix(entries.count)
  }

  /// Returns the next endpoint, skipping those in backoff.
  private func endpoint(after index: Int, now: Instant) -> Int {
    endpoints(after: index).first { now >= entries[$0].retryAt } ?? entries[index].successor
  }

  private mutating func search(after index: Int, improving baseline: Report, now: Instant) -> Action
  {
    let next = endpoint(after: index, now: now)
    candidate = next == preferred ? nil : (next, baseline)
    return candidate == nil ? openSpareIfDue(now: now) : .probe(next)
  }

  private mutating func openSpareIfDue(now: Instant) -> Action {
    guard settings.opensSpareConnections, case .closed = spare, now >= nextSpareAt,
      entries.allSatisfy({ isBehind($0.report) }),
      let index = endpoints(after: spareEndpoint).first(where: { now < entries[$0].reportExpiry })
    else { return .none }
    let isNewOutage = now >= nextSpareAt.advanced(by: Self.spareDelays.upperBound)
    spareDelay =
      isNewOutage ? Self.spareDelays.lowerBound : min(spareDelay * 2, Self.spareDelays.upperBound)
    let half = spareDelay.wholeNanoseconds / 2
    nextSpareAt = now.advanced(byNanoseconds: half + random.below(half))
    spare = .probing
    spareEndpoint = index
    return .openSpare(to: index)
  }
}

import RoostBase
import RoostRaft
import RoostStore
import RoostWire
import Testing
@testable import RoostReplica

/// Tests retries that reach the leader while their first attempt is pending.
@Suite struct PendingRetryTests {
  /// A request and the credential of its connection.
  private struct Attempt {
    var identity: RequestIdentity
    var command = Command.operation(.put(Put(key: [1], value: [2])))
    var credential = Credential(token: "first")
  }

  private var cluster = ReplicaCluster()
  private let leader: Int
  private var attemptCount: UInt64 = 0

  private var follower: Int { (leader + 1) % 3 }
  private var lastIndex: LogIndex { cluster.replicas[leader].consensus.lastIndex }

  init() throws {
    leader = try cluster.elect()
    cluster.heartbeatOnlyMembers = Set(0..<3).subtracting([leader])
  }

  private static func oneShot(
    isStandalone: Bool = true,
    fingerprint: UInt64 = 7,
    seconds: UInt64 = 30
  ) -> RequestIdentity {
    let id = OneShotID(high: 1, low: 2, fingerprint: fingerprint)
    return .oneShot(isStandalone ? id.standalone : id, expiry: ClusterTime(seconds * 1_000_000_000))
  }

  private static func session(_ sequence: UInt64, firstIncomplete: UInt64 = 0) -> RequestIdentity {
    .session(
      SessionID(1 << 40),
      SequenceNumber(sequence),
      firstIncomplete: SequenceNumber(firstIncomplete)
    )
  }

  /// Sends an attempt, and runs for long enough that the leader lists it as pending.
  private mutating func send(_ attempt: Attempt, to member: Int) -> ClientTicket {
    attemptCount += 1
    cluster.credential = attempt.credential
    let bytes = Request(attempt.identity, attempt.command).encoded()
    let ticket = cluster.request(bytes, at: member, attemptCount)
    cluster.run(for: .milliseconds(attemptCount == 1 ? 600 : 20))
    return ticket
  }

  private mutating func resumeReplication() {
    cluster.heartbeatOnlyMembers = []
    cluster.run(for: .milliseconds(300))
  }

  /// Pairs of attempts, and whether the second may share the reply to the first.
  private static var pairs: [(first: Attempt, second: Attempt, isShared: Bool)] {
    let put = Attempt(identity: oneShot())
    let plain = Attempt(identity: oneShot(isStandalone: false))
    let bare = Attempt(identity: oneShot(fingerprint: 0))
    let acquire = Acquire([Acquire.Target([1], .exclusive)], wait: 1000)
    let unshared = [
      Attempt(identity: session(0)),
      Attempt(identity: session(1), command: .keepAlive),
      Attempt(identity: oneShot(), command: .renewLeases([5])),
      Attempt(identity: session(1), command: .acquire(acquire)),
      // An HTTP lock request repeats this to keep its key, and to find its session for `cancel`.
      Attempt(identity: oneShot(), command: .openSession(OpenSession(ttl: 9000, label: []))),
    ]
    return unshared.map { ($0, $0, false) } + [
      (put, put, true),
      (put, Attempt(identity: oneShot(seconds: 31)), true),
      (plain, plain, true),
      (plain, Attempt(identity: oneShot(isStandalone: false, seconds: 31)), false),
      (put, Attempt(identity: oneShot(fingerprint: 8)), false),
      (put, Attempt(identity: oneShot(), credential: Credential(token: "second")), false),
      (put, Attempt(identity: oneShot(), command: .grantLease(ttl: 9000)), false),
      (bare, bare, true),
      (bare, Attempt(identity: oneShot(fingerprint: 0, seconds: 31)), false),
      (Attempt(identity: session(2)), Attempt(identity: session(2, firstIncomplete: 2)), true),
      (Attempt(identity: session(2)), Attempt(identity: session(3)), false),
    ]
  }

  @Test(arguments: pairs.indices, [false, true])
  mutating func logsSecondAttemptOnlyIfItsReplyMayDiffer(row: Int, startsOnLeader: Bool) throws {
    let (first, second, isShared) = Self.pairs[row]
    let firstTicket = send(first, to: startsOnLeader ? leader : follower)
    let index = lastIndex
    let secondTicket = send(second, to: follower)
    #expect(lastIndex.rawValue - index.rawValue == (isShared ? 0 : 1))
    resumeReplication()
    let replies = try [firstTicket, secondTicket].map { try #require(cluster.replies[$0]) }
    if isShared { #expect(replies[0] == replies[1]) }
    #expect(cluster.replicas[leader].proposals.pending.isEmpty)
  }

  @Test mutating func retrySharesReplyOfRequestInFullBatch() throws {
    resumeReplication()
    cluster.stalled = [0, 1, 2]
    for id: UInt64 in 101...102 {
      _ = cluster.request(ReplicaCluster.put("other", "", requestID: id), at: leader, id)
      cluster.settle()
    }
    cluster.replicas[leader].proposals.batch.maxByteCount = 1
    let tickets = (0..<2).map { _ in send(Attempt(identity: Self.oneShot()), to: leader) }
    let other = send(Attempt(identity: Self.oneShot(fingerprint: 8)), to: leader)
    #expect(cluster.replies[other] == .failure(Failure(.busy)))
    #expect(tickets.allSatisfy { cluster.replies[$0] == nil })
  }

  @Test(arguments: [false, true])
  mutating func answersEveryAttemptButKeepsOnlyNewest(losesLeadership: Bool) throws {
    let attempt = Attempt(identity: Self.oneShot())
    let tickets = (0...PendingRequests.maxWaiterCount).map { _ in send(attempt, to: leader) }
    let unknown = Reply.failure(Failure(.leadershipLost))
    #expect(tickets.count { cluster.replies[$0] != nil } == 1)
    #expect(cluster.replies[tickets[0]] == .failure(Failure(.timedOut)))
    if losesLeadership { cluster.isolated = [leader] }
    resumeReplication()
    cluster.run(for: .seconds(1))
    for ticket in tickets.dropFirst() {
      let reply = try #require(cluster.replies[ticket])
      #expect((reply == unknown) == losesLeadership)
    }
    #expect(cluster.replicas[leader].isDataPathIdle)
    #expect(cluster.replicas[leader].proposals.pending.isEmpty)
  }

  @Test(arguments: [false, true])
  mutating func answersExpiredAttemptWithoutLoggingIt(hasBacklog: Bool) throws {
    if hasBacklog { _ = send(Attempt(identity: Self.oneShot(fingerprint: 8)), to: leader) }
    cluster.run(for: .seconds(1))
    let index = lastIndex
    let time = cluster.replicas[leader].clusterTime(now: cluster.now).rawValue
    for member in [leader, follower] {
      let ticket = send(Attempt(identity: Self.oneShot(seconds: 0)), to: member)
      #expect(cluster.replies[ticket] == .failure(Failure(.oneShotExpired, detail: time)))
    }
    #expect(lastIndex == index)
  }

  @Test mutating func expiredRetrySharesReplyOfPendingAttempt() throws {
    let first = send(Attempt(identity: Self.oneShot()), to: follower)
    _ = cluster.replicas[leader].clusterTime(now: cluster.now)
    let second = send(Attempt(identity: Self.oneShot(seconds: 0)), to: follower)
    resumeReplication()
    #expect(cluster.replies[first] != nil && cluster.replies[second] == cluster.replies[first])
  }
}

import RoostBase
import RoostRaft
import RoostReplica
import RoostWire
import Testing

/// Tests which renewals wait to share a log write.
@Suite struct BackgroundRenewalTests {
  private var cluster = ReplicaCluster()
  private let leader: Int
  private var lastRequestID: UInt64 = 0

  init() throws { leader = try cluster.elect() }

  private mutating func openSession(ttl: UInt64 = 10_000) throws -> SessionID {
    let reply = cluster.perform(.openSession(OpenSession(ttl: ttl)), at: leader)
    guard case .sessionOpened(let opened) = reply else { throw Failure(.sessionExpired) }
    return opened.session
  }

  /// Sends a request and runs the cluster, without letting time pass.
  private mutating func send(_ request: [UInt8], to member: Int) -> ClientTicket {
    lastRequestID += 1
    _ = cluster.replicas[leader].clusterTime(now: cluster.now)
    defer { cluster.settle() }
    return cluster.request(request, at: member, lastRequestID)
  }

  private mutating func renew(_ session: SessionID, through member: Int? = nil) -> ClientTicket {
    let request = Request(.session(session, .zero, firstIncomplete: .zero), .keepAlive)
    return send(request.encoded(), to: member ?? leader)
  }

  private mutating func write() {
    let ticket = send(ReplicaCluster.put("k", "v", requestID: lastRequestID), to: leader)
    #expect(cluster.replies[ticket] != nil)
  }

  @Test(arguments: [false, true])
  mutating func renewalsShareEntryUntilDeadlineOrOtherWrite(hasOtherWrite: Bool) throws {
    let sessions = try (0..<4).map { _ in try openSession() }
    cluster.run(for: .seconds(1))
    let first = renew(sessions[3])
    #expect(cluster.replies[first] == .done, "a renewal must not wait on an idle log")
    let lastIndex = cluster.replicas[leader].consensus.lastIndex
    let tickets = (0..<3).map { renew(sessions[$0], through: $0) }
    cluster.run(for: .milliseconds(10))
    #expect(tickets.allSatisfy { cluster.replies[$0] == nil })
    let wakeup = cluster.replicas[leader].nextDeadline
    #expect(wakeup > cluster.now && wakeup <= cluster.now.advanced(by: .milliseconds(10)))
    if hasOtherWrite { write() } else { cluster.run(for: .milliseconds(10)) }
    #expect(tickets.allSatisfy { cluster.replies[$0] == .done })
    #expect(cluster.replicas[leader].consensus.lastIndex.rawValue == lastIndex.rawValue + 1)
  }

  /// The session has a short TTL, is about to expire, or is renewed in a loop.
  @Test(arguments: [(3000, 1000), (10_000, 9990), (10_000, 0)] as [(UInt64, Int)])
  mutating func urgentRenewalDoesNotWait(ttl: UInt64, elapsed: Int) throws {
    let session = try openSession(ttl: ttl)
    _ = renew(session)
    cluster.run(for: .milliseconds(elapsed))
    write()
    let ticket = renew(session)
    #expect(cluster.replies[ticket] == .done)
  }
}

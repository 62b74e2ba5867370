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
    let request = Request(.backgroundRenewal(in: session), .keepAlive)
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

  @Test(arguments: [
    (false, 1000, true, true), (false, 1000, false, false), (false, 7500, true, false),
    (true, 1000, true, true), (true, 1000, false, false), (true, 7500, true, false),
  ])
  mutating func renewalWaitsOnlyIfMarkedAndFarFromExpiry(
    isLease: Bool,
    elapsed: Int,
    isMarked: Bool,
    waits: Bool
  ) throws {
    let session = try openSession(ttl: isLease ? 60_000 : 10_000)
    _ = cluster.perform(.grantNamedLease(id: 7, ttl: 60_000), at: leader)
    _ = cluster.perform(.grantNamedLease(id: 8, ttl: 10_000), at: leader)
    cluster.run(for: .milliseconds(elapsed))
    write()
    let request = Request(
      isMarked ? .backgroundRenewal(in: session) : .session(session, .zero, firstIncomplete: .zero),
      isLease ? .renewLeases([7, 8]) : .keepAlive
    )
    let ticket = send(request.encoded(), to: leader)
    #expect((cluster.replies[ticket] == nil) == waits)
    cluster.run(for: .milliseconds(20))
    #expect(cluster.replies[ticket] == (isLease ? .renewed([true, true]) : .done))
  }
}

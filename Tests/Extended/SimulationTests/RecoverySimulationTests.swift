import ClusterSupport
import RoostBase
import RoostClientCore
import RoostJournal
import RoostStore
import RoostWire
import TestSupport
import Testing
@testable import RoostSimulation

/// Tests that simulated clients recover, and that the checker notices if they don't.
@Suite struct RecoverySimulationTests {
  private static let second = SimulationPlan.second

  /// Returns a plan in which the clients of every protocol use a member that becomes impaired.
  private static func plan(with impairment: LifecyclePlan.Impairment) -> SimulationPlan {
    var plan = SimulationPlan(faultFreeSeed: 1, duration: second).shortened()
    for index in plan.clients.indices {
      plan.clients[index].thinkTime = 0...2 * second
      plan.clients[index].watchCount = 1
    }
    plan.addIncident(impairment)
    plan.httpClients += plan.httpClients + plan.httpClients
    for index in plan.httpClients.indices { plan.httpClients[index].thinkTime = 0...2 * second }
    return plan
  }

  /// Returns a plan in which clients abandon lock requests inside a tiny window.
  private static func planWithAbandonedLocks() -> SimulationPlan {
    var plan = SimulationPlan(faultFreeSeed: 1, nodeCount: 1, duration: 3 * second)
    for index in plan.clients.indices { plan.clients[index].hasSession = true }
    plan.workload.queueCalls = 30
    plan.workload.locks = 10
    plan.workload.hasCarelessClients = true
    plan.clientSettings.requestWindow = 2
    return plan
  }

  @Test(.slow) func clientsRecoverFromLastingFaultsAndAbandonedLocks() {
    func run(_ plan: SimulationPlan, reaching marks: CoverageMark...) {
      let report = SimulatedCluster(plan, frontends: allFrontends).run()
      ShortSimulation.expect(marks, in: report)
    }
    for impairment in LifecyclePlan.Impairment.lasting {
      run(Self.plan(with: impairment), reaching: .incidentEndured)
    }
    run(Self.planWithAbandonedLocks(), reaching: .cancelledInFlight, .cancelledInQueue)
  }

  /// The checkers sample the healthy members, and missed faults that began and ended in between.
  @Test(.slow) func briefFaultOfHealthyMemberRestartsTimeToRecover() throws {
    let duration = SimulationPlan.millisecond
    let faults: [(SimulatedCluster, Int) -> Void] = [
      { $0.restart($0.nodes[$1]) },
      { $0.kill($0.nodes[$1], downtime: duration) },
      { $0.faults.perform(.pause(node: $1, duration: duration)) },
      { $0.faults.perform(.partition(side: [$1], duration: duration)) },
    ]
    // The members to strike, as offsets from the leader. One follower doesn't explain an outage.
    let cases = faults.flatMap { fault in [[0], [1], [1, 2]].map { (fault, $0) } }
    for (fault, offsets) in cases {
      let cluster = SimulatedCluster(SimulationPlan(faultFreeSeed: 1), frontends: allFrontends)
      cluster.run(for: Self.second + duration)
      #expect(cluster.recovery[0].canReachMajority)
      #expect(cluster.availability.group == [0, 1, 2])
      let leader = try #require(cluster.leader)
      let faultTime = cluster.now
      for offset in offsets {
        fault(cluster, (leader + offset) % 3)
        #expect(!cluster.recovery[0].canReachMajority)
        cluster.run(for: 10 * duration)
      }
      let didRestart = cluster.availability.healthySince >= faultTime
      #expect(didRestart == (offsets != [1]), "\(offsets)")
    }
  }

  /// An exit restarts the time to recover, so it could hide any defect that causes it.
  @Test(.slow) func onlyInjectedErrorExplainsStorageFailure() throws {
    for isInjected in [true, false] {
      let cluster = SimulatedCluster(SimulationPlan(faultFreeSeed: 1), frontends: allFrontends)
      cluster.run(for: Self.second)
      let node = cluster.nodes[0]
      if isInjected {
        cluster.faults.perform(.writeFailure(node: node.index))
      } else {
        for name in try node.disk.list() { try node.disk.perform(.remove(name)) }
      }
      cluster.run(until: 2 * Self.second) { node.process == nil }
      #expect(node.process == nil)
      #expect(cluster.report.violations.map(\.kind) == (isInjected ? [] : ["unexplained exit"]))
    }
  }

  @Test(.slow) func fullOneShotTableExcusesOnlyCallsOutsideSession() {
    let session = RequestIdentity.session(SessionID(1), SequenceNumber(1), firstIncomplete: .zero)
    var failure = CallFailure(reason: .timedOut, mayHaveExecuted: false)
    failure.rejection = .overloaded
    var plan = SimulationPlan(faultFreeSeed: 1)
    plan.stateLimits.oneShots = 2
    let cluster = SimulatedCluster(plan, frontends: allFrontends)
    cluster.run(for: Self.second)
    let cases = [(0, nil, true), (0, session, false), (cluster.now, nil, false)]
    for (start, identity, isExcused) in cases {
      var call = RecordedCall(client: 0, kind: .command(.keepAlive), startedAt: start)
      call.identity = identity
      cluster.history = [call]
      cluster.record(.failed(failure), at: 0)
      #expect(cluster.isExpectedOnHealthyCluster(failure, of: cluster.history[0]) == isExcused)
    }
  }

  @Test func checkerAllowsOnlyBoundedTimeToRecover() {
    var checker = RecoveryChecker(protocolName: "test", attemptTimeout: 5 * Self.second)
    func problemCount(at seconds: UInt64) -> Int {
      let now = seconds * Self.second
      checker.didComplete(.write)
      let problems = [
        checker.didFail(.read, startedAt: now, at: now), checker.observeOrphans([7], at: now),
      ]
      return problems.count { $0 != nil }
    }
    #expect([0, 100].map(problemCount) == [0, 0], "the client can't reach a majority")
    checker.didReachMajority(unhealthyCount: 1, at: 100 * Self.second)
    #expect([110, 111].map(problemCount) == [0, 2])
    checker.didComplete(.read)
    #expect(problemCount(at: 112) == 1)
    checker.interrupt()
    #expect(problemCount(at: 200) == 0)
  }
}

public import RoostClient
import RoostSimulation
import RoostStore
public import RoostValues
import Synchronization

/// A cluster in memory: its members run the code that ships, on a network, disks and a clock that the test controls.
///
///     @Test func theSchedulerSurvivesItsLeader() async throws {
///       try await TestCluster.with { test in
///         let scheduler = Scheduler(test.cluster)
///         try await scheduler.add("report")
///         await test.inject(.crash, into: .leader, for: .seconds(1))
///         #expect(try await scheduler.next() == "report")
///       }
///     }
///
/// It needs no port and no folder, and starts in some milliseconds. Its time runs as the machine's does, until
/// ``advance(by:)`` lets some pass at once. `Task.sleep` knows nothing of that.
public final class TestCluster: Sendable {
  /// What can go wrong with a member.
  public enum Fault: Sendable, Hashable, CaseIterable {
    /// The process ends at once, and starts again.
    case crash
    /// The power goes, and with it what was not synced.
    case powerLoss
    /// The process stands still, and goes on as if nothing had been.
    case freeze
    /// The others don't reach the member, nor it them. Clients still do.
    case isolation
    /// The disk does nothing.
    case diskStall
  }

  /// Whom a fault strikes.
  public enum Member: Sendable, Hashable {
    /// Whoever leads.
    case leader
    /// The member with that number, from 1.
    case number(Int)
  }

  /// The cluster broke a promise of its own; please report it.
  public struct InvariantViolation: Error, CustomStringConvertible {
    /// What was seen.
    public let description: String
  }

  /// A client of the cluster, as an application has one.
  public let cluster: Cluster
  private let driver: TestClusterDriver
  private let clients: Mutex<[Cluster]>

  private init(_ driver: TestClusterDriver) throws {
    self.driver = driver
    cluster = try driver.makeClient(ClientConfiguration())
    clients = Mutex([cluster])
  }

  /// Runs `body` with a cluster that has a leader.
  ///
  /// - Parameters:
  ///   - members: How many members it has.
  ///   - seed: Decides the delays of network and disks.
  ///   - body: The test.
  /// - Returns: What `body` returned.
  /// - Throws: What `body` threw, or ``InvariantViolation``.
  @discardableResult
  public static func with<Result: Sendable>(
    members: Int = 3,
    seed: UInt64 = 1,
    _ body: (TestCluster) async throws -> Result
  ) async throws -> Result {
    try await with(SimulationPlan(calm: seed, nodeCount: members, length: .max / 4), body)
  }

  /// The same with members that run a state machine.
  @discardableResult
  public static func with<Machine: StateMachine, Result: Sendable>(
    members: Int = 3,
    running machine: Machine.Type,
    seed: UInt64 = 1,
    _ body: (TestCluster) async throws -> Result
  ) async throws -> Result {
    var plan = SimulationPlan(calm: seed, nodeCount: members, length: .max / 4)
    plan.application = (TypedMachine<Machine>(), UInt8(Machine.version))
    return try await with(plan, body)
  }

  private static func with<Result: Sendable>(
    _ plan: SimulationPlan,
    _ body: (TestCluster) async throws -> Result
  ) async throws -> Result {
    precondition((1...9).contains(plan.nodeCount), "a test's cluster has 1 to 9 members")
    let test = try TestCluster(try await TestClusterDriver.started(plan))
    do {
      let result = try await body(test)
      try await test.shutDown()
      return result
    } catch {
      try await test.shutDown()
      throw error
    }
  }

  private func shutDown() async throws {
    for client in clients.withLock({ $0 }) { await client.close() }
    if let problem = await driver.end() { throw InvariantViolation(description: problem) }
  }

  /// Another client, with a session of its own.
  public func client(_ configuration: ClientConfiguration = ClientConfiguration()) throws -> Cluster
  {
    let client = try driver.makeClient(configuration)
    clients.withLock { $0.append(client) }
    return client
  }

  /// The number of the member that leads; nil if none does.
  public func leader() async -> Int? { await driver.leader }

  /// Lets a fault strike a member for so long.
  ///
  /// Nothing happens if the leader is meant and there is none.
  public func inject(_ fault: Fault, into member: Member, for duration: Duration) async {
    await driver.inject(fault, member, duration)
  }

  /// Lets time pass at once, for members and clients alike: sessions are renewed, and what is due happens.
  public func advance(by duration: Duration) async {
    var left = duration
    while left > .zero {
      let step = min(left, .milliseconds(50))
      await driver.advanceTime(step)
      for client in clients.withLock({ $0 }) { await client.catchUp() }
      left -= step
    }
  }
}

public import RoostClient
import RoostSimulation
import RoostStore
public import RoostValues
import Synchronization

/// An in-memory cluster that runs the production server code with a simulated network, disks, and
/// clock.
///
///     @Test func schedulerSurvivesLeaderCrash() async throws {
///       try await TestCluster.with { test in
///         let scheduler = Scheduler(test.cluster)
///         try await scheduler.add("report")
///         await test.inject(.crash, into: .leader, for: .seconds(1))
///         #expect(try await scheduler.next() == "report")
///       }
///     }
///
/// A test cluster uses no ports or files and starts in a few milliseconds. Its clock runs in real
/// time, and you can skip ahead with ``advance(by:)``. Skipping ahead doesn't affect `Task.sleep`.
public final class TestCluster: Sendable {
  /// A failure that can be injected into a member.
  public enum Fault: Sendable, Hashable, CaseIterable {
    /// The process is killed and later restarted.
    case crash
    /// The machine loses power, along with any unsynced writes.
    case powerLoss
    /// The process is suspended and later resumed with its state intact.
    case freeze
    /// The member is partitioned from the other members but remains reachable by clients.
    case isolation
    /// The disk stops completing operations.
    case diskStall
  }

  /// The target of an injected fault.
  public enum Member: Sendable, Hashable {
    /// The current leader.
    case leader
    /// The member with the given ID, starting at 1.
    case number(Int)
  }

  /// An error indicating that the cluster violated one of its own invariants.
  ///
  /// This is a bug in Roost. Please report it.
  public struct InvariantViolation: Error, CustomStringConvertible {
    /// A description of the violation.
    public let description: String
  }

  /// A client connected to the test cluster.
  public let cluster: Cluster
  private let driver: TestClusterDriver
  private let clients: Mutex<[Cluster]>

  private init(_ driver: TestClusterDriver) throws {
    self.driver = driver
    cluster = try driver.makeClient(ClientConfiguration())
    clients = Mutex([cluster])
  }

  /// Starts a test cluster, waits for it to elect a leader, runs `body`, and shuts the cluster
  /// down.
  ///
  /// - Parameters:
  ///   - members: The number of members, from 1 to 9.
  ///   - seed: The random seed for simulated network and disk latency.
  ///   - body: The test to run.
  /// - Returns: The result of `body`.
  /// - Throws: Any error thrown by `body`, or ``InvariantViolation``.
  @discardableResult
  public static func with<Result: Sendable>(
    members: Int = 3,
    seed: UInt64 = 1,
    _ body: (TestCluster) async throws -> Result
  ) async throws -> Result {
    try await with(
      SimulationPlan(faultFreeSeed: seed, nodeCount: members, duration: .max / 4),
      body
    )
  }

  /// Runs `body` with a test cluster whose members host an application-defined state machine.
  ///
  /// - Parameters:
  ///   - members: The number of members, from 1 to 9.
  ///   - machine: The state machine's type.
  ///   - seed: The random seed for simulated network and disk latency.
  ///   - body: The test to run.
  /// - Returns: The result of `body`.
  /// - Throws: Any error thrown by `body`, or ``InvariantViolation``.
  @discardableResult
  public static func with<Machine: StateMachine, Result: Sendable>(
    members: Int = 3,
    running machine: Machine.Type,
    seed: UInt64 = 1,
    _ body: (TestCluster) async throws -> Result
  ) async throws -> Result {
    var plan = SimulationPlan(faultFreeSeed: seed, nodeCount: members, duration: .max / 4)
    plan.application = (TypedMachine<Machine>(), UInt8(Machine.version))
    return try await with(plan, body)
  }

  private static func with<Result: Sendable>(
    _ plan: SimulationPlan,
    _ body: (TestCluster) async throws -> Result
  ) async throws -> Result {
    precondition((1...9).contains(plan.nodeCount), "expected 1 to 9 members, got \(plan.nodeCount)")
    let test = try TestCluster(try await TestClusterDriver.start(plan))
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
    if let violation = await driver.stop() { throw InvariantViolation(description: violation) }
  }

  /// Creates an additional client with its own session.
  ///
  /// - Parameter configuration: The client's configuration. Its endpoints are ignored.
  /// - Returns: A client that is closed automatically when the test cluster shuts down.
  /// - Throws: `ClientError` if the client can't be created.
  public func client(_ configuration: ClientConfiguration = ClientConfiguration()) throws -> Cluster
  {
    let client = try driver.makeClient(configuration)
    clients.withLock { $0.append(client) }
    return client
  }

  /// Returns the leader's member ID, or `nil` if there is no leader.
  public func leader() async -> Int? { await driver.leader }

  /// Injects a fault into a member.
  ///
  /// - Parameters:
  ///   - fault: The fault to inject.
  ///   - member: The target. If this is `.leader` and there is no leader, the call has no effect.
  ///   - duration: The duration of the fault.
  public func inject(_ fault: Fault, into member: Member, for duration: Duration) async {
    await driver.inject(fault, member, duration)
  }

  /// Advances the clock of all members and clients without waiting in real time.
  ///
  /// Timers fire and sessions are renewed as they would be if the time had really elapsed.
  ///
  /// - Parameter duration: The amount of time to skip.
  public func advance(by duration: Duration) async {
    var remaining = duration
    while remaining > .zero {
      let step = min(remaining, .milliseconds(50))
      await driver.advanceTime(step)
      for client in clients.withLock({ $0 }) { await client.catchUp() }
      remaining -= step
    }
  }
}

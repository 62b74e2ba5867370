public import RoostClient
import RoostPlatform
import RoostSimulation
public import RoostValues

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
/// A test cluster uses no ports or files. Its members, its clients, and the test's tasks share one
/// thread and one virtual ``clock``, which stands still while any of them can run, so a slow
/// machine doesn't cause timeouts. Otherwise, the clock follows real time, unless you skip ahead
/// with ``advance(by:)`` or ``withFastForward(_:)``.
public final class TestCluster: Sendable {
  /// An error indicating that the cluster violated one of its own invariants.
  ///
  /// This is a bug in Roost. Please report it.
  public struct InvariantViolation: Error, CustomStringConvertible {
    /// A description of the violation.
    public let description: String
  }

  /// A client connected to the test cluster.
  public let cluster: ClusterClient
  let driver: TestClusterDriver

  /// The token of clients that belong to no particular user, or an empty array for none.
  let defaultToken: [UInt8]

  private init(_ driver: TestClusterDriver, requiresAuthentication: Bool) async throws {
    if requiresAuthentication { try await Self.enableAuthentication(on: driver) }
    self.driver = driver
    defaultToken = requiresAuthentication ? Self.adminToken : []
    cluster = try driver.makeClient(ClientConfiguration(), token: defaultToken)
  }

  /// Starts a test cluster, waits for it to elect a leader, runs `body`, and shuts the cluster
  /// down.
  ///
  /// - Parameters:
  ///   - members: The number of members, from 1 to 9.
  ///   - seed: The random seed for simulated network and disk latency.
  ///   - requiresAuthentication: Whether to enable access control. Clients are then admins, unless
  ///     you create them with ``client(_:user:permissions:through:)``.
  ///   - body: The test to run.
  /// - Returns: The result of `body`.
  /// - Throws: Any error thrown by `body`, ``InvariantViolation``, or `RoostError` if the test
  ///   misuses the cluster.
  @discardableResult
  public static func with<Result: Sendable>(
    members: Int = 3,
    seed: UInt64 = 1,
    requiresAuthentication: Bool = false,
    _ body: (TestCluster) async throws -> Result
  ) async throws -> Result {
    let plan = try makePlan(members: members, seed: seed)
    return try await run(plan, nil, requiresAuthentication, isolation: #isolation, body)
  }

  /// Runs `body` with a test cluster whose members host an application-defined state machine.
  ///
  /// The test fails as soon as the state machine turns out to be nondeterministic or to lose state
  /// in a snapshot. The last check waits up to a second of real time, to detect uses of the system
  /// clock.
  ///
  /// - Parameters:
  ///   - members: The number of members, from 1 to 9.
  ///   - machine: The state machine's type.
  ///   - seed: The random seed for simulated network and disk latency.
  ///   - requiresAuthentication: Whether to enable access control. Clients are then admins, unless
  ///     you create them with ``client(_:user:permissions:through:)``.
  ///   - body: The test to run.
  /// - Returns: The result of `body`.
  /// - Throws: ``StateMachineViolation``, any error thrown by `body`, ``InvariantViolation``, or
  ///   `RoostError` if the test misuses the cluster.
  @discardableResult
  public static func with<Machine: StateMachine, Result: Sendable>(
    members: Int = 3,
    running machine: Machine.Type,
    seed: UInt64 = 1,
    requiresAuthentication: Bool = false,
    _ body: (TestCluster) async throws -> Result
  ) async throws -> Result {
    let plan = try makePlan(members: members, seed: seed)
    let type = try MachineType(machine)
    return try await run(plan, type, requiresAuthentication, isolation: #isolation, body)
  }

  private static func makePlan(members: Int, seed: UInt64) throws -> SimulationPlan {
    guard (1...9).contains(members) else {
      throw RoostError(.invalid, "expected 1 to 9 members, got \(members)")
    }
    return SimulationPlan(forExternalClientsWithSeed: seed, nodeCount: members)
  }

  private static func run<Result: Sendable>(
    _ plan: SimulationPlan,
    _ machine: MachineType?,
    _ requiresAuthentication: Bool,
    isolation: isolated (any Actor)?,
    _ body: (TestCluster) async throws -> Result
  ) async throws -> Result {
    let scheduler: TestScheduler
    do throws(SystemError) { scheduler = try TestScheduler.acquire() } catch {
      throw RoostError(.system, "\(error)")
    }
    let driver = TestClusterDriver(plan, running: machine, on: scheduler)
    let result: Swift.Result<Result, any Error> = await withTaskExecutorPreference(scheduler) {
      // Capturing `isolation` keeps `body` on the caller's actor.
      _ = isolation
      await driver.start()
      let result: Swift.Result<Result, any Error>
      do {
        let test = try await TestCluster(driver, requiresAuthentication: requiresAuthentication)
        result = .success(
          try await ClientClock.$taskSource.withValue(scheduler) {
            _ = isolation
            return try await body(test)
          }
        )
      } catch {
        result = .failure(error)
      }
      await driver.clients.killAll()
      await driver.stop()
      driver.clients.removeAll()
      return result
    }
    scheduler.release()
    // Leave the scheduler's thread, so that it can exit.
    await Task.yield()
    await driver.audit?.finish()
    if let failure = driver.clients.failure { throw failure }
    return try result.get()
  }

  /// Returns the leader's member ID, or `nil` if there is no leader.
  public func leader() async -> Int? { await driver.leader }

  /// The virtual clock of all members and clients, for your own code to sleep on.
  ///
  /// Nested test clusters share one clock.
  public var clock: ClientClock { cluster.clock }

  /// Advances the clock without waiting in real time.
  ///
  /// Timers fire in order, sessions are renewed, and tasks that sleep on ``clock`` run as they
  /// would if the time had really elapsed. The call returns once everything that is due by then has
  /// run, even if the task is canceled. A client that is still connected therefore keeps its
  /// locks. To let them expire, inject a ``ClientFault``.
  ///
  /// - Parameter duration: The amount of time to skip. Pass `.zero` to let runnable tasks run.
  public func advance(by duration: Duration) async { await driver.scheduler.advance(by: duration) }

  /// Runs a closure, skipping ahead to the next timer whenever all tasks are waiting.
  ///
  /// Sleeps on ``clock``, timeouts, and elections then take only as long as they take to simulate.
  /// The clock also races ahead while a task waits for anything outside the test cluster, such as
  /// `Task.sleep`, I/O, or the main actor.
  ///
  /// - Parameter body: The closure to run.
  /// - Returns: The result of `body`.
  /// - Throws: Any error thrown by `body`.
  public func withFastForward<Result>(_ body: () async throws -> Result) async rethrows -> Result {
    try await driver.scheduler.withFastForward(body)
  }

  /// Calls `action` after a number of steps, in each of which a task, client, or member runs once.
  package func interrupt(afterSteps stepCount: Int, _ action: @escaping @Sendable () -> Void) async
  {
    await withCheckedContinuation { continuation in
      driver.scheduler.interrupt(afterSteps: stepCount) {
        action()
        continuation.resume()
      }
    }
  }
}

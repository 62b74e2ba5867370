import RoostValues
import RoostWire
import Synchronization

/// The grants held by the `withLock` calls that enclose a closure.
///
/// Child tasks inherit the scope, so their requests name the enclosing grant and the cluster can
/// detect deadlocks that pass through them. Only the task that runs the closure can reenter a lock.
final class LockScope: Sendable {
  /// A grant and the client that holds it.
  struct Holding: Sendable {
    let engine: ClientEngine
    let grant: Grant
    let targets: [Acquire.Target]
  }

  @TaskLocal static var current: LockScope?

  /// The enclosing grants, outermost first.
  private let holdings: [Holding]
  /// The index of the first holding that was acquired without crossing into a child task.
  private let firstOwned: Int
  /// The task that is running the closure, or `nil` if the closure isn't running.
  ///
  /// An unstructured task can outlive the scope that it inherited, and task identities are reused.
  private let task = Mutex<Int?>(nil)

  /// Creates a scope for a closure that the current task is about to run and wait for.
  init(adding holding: Holding?) {
    let outer = Self.active
    let inherited = outer?.holdings ?? []
    holdings = inherited + (holding.map { [$0] } ?? [])
    firstOwned = if let outer, outer.isOwner { outer.firstOwned } else { inherited.count }
  }

  /// Runs the scope's closure on the current task.
  func run<Value>(
    isolation: isolated (any Actor)?,
    _ body: () async throws -> Value
  ) async rethrows -> Value {
    task.withLock { $0 = Self.currentTask }
    defer { task.withLock { $0 = nil } }
    return try await Self.$current.withValue(self) {
      // Capturing `isolation` keeps `body` on the caller's actor.
      _ = isolation
      return try await body()
    }
  }

  /// Returns the token of the client's innermost enclosing grant, or 0 if there is none.
  static func parentToken(for cluster: Cluster) -> UInt64 {
    active?.holdings.last { $0.engine === cluster.engine }?.grant.token.rawValue ?? 0
  }

  /// Returns the grant with which the current task holds a lock in the given mode or exclusively.
  static func ownedGrant(for target: Acquire.Target, of cluster: Cluster) -> Grant? {
    guard let scope = current, scope.isOwner else { return nil }
    return scope.holdings[scope.firstOwned...].last { holding in
      holding.engine === cluster.engine
        && (holding.targets.contains(target) || holding.targets.contains(.init(target.name)))
    }?.grant
  }

  private static var active: LockScope? {
    current.flatMap { scope in scope.task.withLock { $0 != nil } ? scope : nil }
  }

  private var isOwner: Bool { task.withLock { $0 != nil && $0 == Self.currentTask } }

  /// A value that distinguishes the current task from all other live tasks.
  private static var currentTask: Int? {
    // SAFETY: The task reference doesn't escape the closure.
    unsafe withUnsafeCurrentTask { unsafe $0?.hashValue }
  }
}

/// The result of a closure, and the reason that it was interrupted, if any.
package typealias GuardedResult<Value, Reason> = (
  result: Result<Value, any Error>, interruption: Reason?
)

/// Runs a closure, and cancels it without canceling the caller if `monitor` returns a reason.
///
/// The closure can reenter the same locks as the caller. `monitor` is canceled when the closure
/// finishes and must then return promptly. It isn't canceled along with the caller.
package func runGuarded<Value: Sendable, Reason: Sendable>(
  isolation: isolated (any Actor)? = #isolation,
  _ body: () async throws -> Value,
  until monitor: @escaping @Sendable () async -> Reason?
) async -> GuardedResult<Value, Reason> {
  await runGuarded(in: LockScope(adding: nil), isolation: isolation, body, until: monitor)
}

func runGuarded<Value: Sendable, Reason: Sendable>(
  in scope: LockScope,
  isolation: isolated (any Actor)?,
  _ body: () async throws -> Value,
  until monitor: @escaping @Sendable () async -> Reason?
) async -> GuardedResult<Value, Reason> {
  // A task releases its closure before it delivers its result, so `body` doesn't escape.
  await withoutActuallyEscaping(body) { body in
    await runInTask(in: scope, isolation: isolation, body, until: monitor)
  }
}

private func runInTask<Value: Sendable, Reason: Sendable>(
  in scope: LockScope,
  isolation: isolated (any Actor)?,
  _ body: @escaping () async throws -> Value,
  until monitor: @escaping @Sendable () async -> Reason?
) async -> GuardedResult<Value, Reason> {
  // Capturing `isolation` makes the task run on the caller's actor.
  let bodyTask = Task { try await scope.run(isolation: isolation, body) }
  let monitorTask = Task { @concurrent () -> Reason? in
    guard let reason = await monitor() else { return nil }
    bodyTask.cancel()
    return reason
  }
  let result = await withTaskCancellationHandler {
    await bodyTask.result
  } onCancel: {
    bodyTask.cancel()
  }
  monitorTask.cancel()
  return (result, await monitorTask.value)
}

import RoostValues
package import RoostWire
import Synchronization

/// An application's closure that may run only while a lock or a similar right is held.
///
/// Child tasks inherit the enclosing closures, so their requests name the enclosing grant and the
/// cluster can detect deadlocks that pass through them. Only the task that runs the closure can
/// reenter a lock.
package final class GuardedClosure: Sendable {
  /// The result of a closure, and the reason that it was interrupted, if any.
  package typealias Outcome<Value> = (result: Result<Value, any Error>, interruption: (any Error)?)

  @TaskLocal private static var current: GuardedClosure?

  /// The clients of which the closure needs a majority, and whose shutdown waits for it.
  let clients: [ClusterClient]
  /// The time that the closure may keep running after its caller is canceled or its client closes.
  let drainTimeout: Duration
  let didReturn = OneTimeEvent()
  private let holding: (grant: Grant, targets: [Acquire.Target])?
  private let supervisor: any Supervisor
  private let parent: GuardedClosure?
  /// Whether the parent's own task waits for this closure, rather than one of its child tasks.
  private let continuesParent: Bool
  private let didInterrupt = OneTimeEvent()
  private let interruption = Mutex<(any Error)?>(nil)
  /// The task that is running the closure, or `nil` if the closure isn't running.
  ///
  /// An unstructured task can outlive the closure that it inherited, and task identities are
  /// reused.
  private let task = Mutex<Int?>(nil)

  /// Prepares for a closure that the current task is about to run and wait for.
  package init(
    on clients: [ClusterClient],
    supervisor: any Supervisor,
    holding: (grant: Grant, targets: [Acquire.Target])? = nil,
    drainTimeout: Duration = .zero
  ) {
    self.clients = clients
    self.holding = holding
    self.drainTimeout = drainTimeout
    self.supervisor = supervisor
    parent = Self.enclosing.first
    continuesParent = parent?.isOwner ?? false
  }

  // MARK: Running

  /// Runs the closure, and interrupts it if `monitor` returns an error.
  ///
  /// `monitor` is canceled when the closure returns, and must then return promptly. It isn't
  /// canceled along with the caller.
  package func run<Value>(
    _ body: () async throws -> Value,
    monitor: @escaping @Sendable () async -> (any Error)?
  ) async -> Outcome<Value> {
    let monitorTask = supervisor.start {
      if let error = await monitor() { self.interrupt(with: error) }
    }
    let result = await run(body).result
    monitorTask.cancel()
    await monitorTask.value
    return (result, interruption.withLock { $0 })
  }

  /// Runs the closure, unless it is interrupted before it gets a thread.
  package func run<Value>(
    isolation: isolated (any Actor)? = #isolation,
    _ body: () async throws -> Value
  ) async -> Outcome<Value> {
    for client in clients {
      client.shutdown.withLock { $0.closures[ObjectIdentifier(self)] = self }
    }
    defer {
      for client in clients {
        client.shutdown.withLock { $0.closures[ObjectIdentifier(self)] = nil }
      }
      didReturn.signal()
    }
    var result = Result<Value, any Error>.failure(CancellationError())
    if let client = clients.first { _ = interruptIfClosing(with: client.closedError()) }
    await runInTask(isolation: isolation) {
      guard !didInterrupt.hasHappened else { return }
      do { result = .success(try await body()) } catch { result = .failure(error) }
    }
    return (result, interruption.withLock { $0 })
  }

  /// Cancels the closure if too many of its clients are closing, and returns whether they are.
  func interruptIfClosing(with error: RoostError) -> Bool {
    let openCount = clients.count { $0.shutdown.withLock { !$0.isCancelling } }
    guard !clients.isEmpty, openCount <= clients.count / 2 else { return false }
    interrupt(with: error)
    return true
  }

  /// Cancels the closure without canceling its caller.
  package func interrupt(with error: any Error) {
    // A lost lock matters more to the caller than a closed client.
    interruption.withLock {
      if $0 == nil || (error as? RoostError)?.code == .lockLost { $0 = error }
    }
    didInterrupt.signal()
  }

  private func runInTask(isolation: isolated (any Actor)?, _ body: () async -> Void) async {
    // A task releases its closure before it delivers its result, so `body` doesn't escape.
    await withoutActuallyEscaping(body) { await start(isolation: isolation, $0) }
  }

  private func start(isolation: isolated (any Actor)?, _ body: @escaping () async -> Void) async {
    let didCancel = OneTimeEvent()
    // The body may never yield its actor, so the handler must be installed before the task starts.
    await withTaskCancellationHandler {
      // Capturing `isolation` makes the task run on the caller's actor.
      let bodyTask = Task { await enter(isolation: isolation, body) }
      didCancel.addHandler { [self] in drain(bodyTask) }
      // Draining must not extend the closure beyond an enclosing lock.
      let events = ([self] + (drainTimeout > .zero ? Self.enclosing : [])).map(\.didInterrupt)
      let handlers = events.map { $0.addHandler { [supervisor] in supervisor.cancel(bodyTask) } }
      await bodyTask.value
      for (event, handler) in zip(events, handlers) { event.removeHandler(handler) }
    } onCancel: {
      didCancel.signal()
    }
  }

  private func drain(_ bodyTask: Task<Void, Never>) {
    guard drainTimeout > .zero else { return bodyTask.cancel() }
    supervisor.start { [self, clock = clients[0].clock] in
      await didReturn.wait(until: clock.now.advanced(by: drainTimeout), on: clock)
      supervisor.cancel(bodyTask)
    }
  }

  private func enter(isolation: isolated (any Actor)?, _ body: () async -> Void) async {
    task.withLock { $0 = Self.currentTask }
    defer { task.withLock { $0 = nil } }
    await Self.$current.withValue(self) {
      // Capturing `isolation` keeps `body` on the caller's actor.
      _ = isolation
      await body()
    }
  }

  // MARK: Nesting

  /// The running closures that the current task is part of, innermost first.
  static var enclosing: [GuardedClosure] {
    guard let current else { return [] }
    return sequence(first: current, next: \.parent).filter { $0.task.withLock { $0 != nil } }
  }

  /// Returns the token of the client's innermost enclosing grant, or 0 if there is none.
  static func parentToken(for client: ClusterClient) -> UInt64 {
    let parent = enclosing.first { $0.holding != nil && $0.clients[0] === client }
    return parent?.holding?.grant.token.rawValue ?? 0
  }

  /// Returns the grant with which the current task holds a lock in the given mode or exclusively.
  static func ownedGrant(for target: Acquire.Target, of client: ClusterClient) -> Grant? {
    guard let current, current.isOwner else { return nil }
    for closure in sequence(first: current, next: { $0.continuesParent ? $0.parent : nil }) {
      guard let (grant, targets) = closure.holding, closure.clients[0] === client else { continue }
      if targets.contains(target) || targets.contains(.init(target.name)) { return grant }
    }
    return nil
  }

  private var isOwner: Bool { task.withLock { $0 != nil && $0 == Self.currentTask } }

  /// A value that distinguishes the current task from all other live tasks.
  private static var currentTask: Int? {
    // SAFETY: The task reference doesn't escape the closure.
    unsafe withUnsafeCurrentTask { unsafe $0?.hashValue }
  }
}

import RoostCSystem
import RoostLibc

/// Threads of the system, which nobody waits for.
package enum Thread {
  private final class Body: Sendable {
    private let name: String
    private let body: @Sendable () -> Void

    init(named name: String, _ body: @escaping @Sendable () -> Void) {
      self.name = name
      self.body = body
    }

    func run() {
      unsafe roost_name_thread(name)
      body()
    }
  }

  /// Starts a thread that runs `body` and ends with it, leaving nothing behind.
  package static func start(
    named name: String,
    _ body: @escaping @Sendable () -> Void
  ) throws(SystemError) {
    // SAFETY: the box is retained for the thread, which releases it.
    let box = unsafe Unmanaged.passRetained(Body(named: name, body))
    let result = unsafe roost_start_thread(
      { argument in
        guard let argument = unsafe argument else { return nil }
        unsafe Unmanaged<Body>.fromOpaque(argument).takeRetainedValue().run()
        return nil
      },
      box.toOpaque()
    )
    guard result == 0 else {
      unsafe box.release()
      throw SystemError("start a thread", errno: result)
    }
  }

  /// What tells the calling thread from all others.
  static var current: UInt {
    #if canImport(Darwin)
    // SAFETY: the pointer is a number here, which nobody looks behind.
    unsafe UInt(bitPattern: pthread_self())
    #else
    UInt(pthread_self())
    #endif
  }

  /// Makes this thread take a third of what others of the process get, where the processor is scarce.
  ///
  /// Not less: it may hold the allocator's lock when its turn ends, and others would wait for its next one.
  package static func lowerPriority() { roost_give_way() }

  /// Does nothing for a while.
  package static func sleep(for time: Duration) { usleep(UInt32(time / .microseconds(1))) }

  /// Lets others run that wait for this processor; costs next to nothing if nobody does.
  package static func yield() { sched_yield() }
}

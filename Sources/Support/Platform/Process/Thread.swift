import RoostCSystem
import RoostLibc

/// Utilities for detached operating system threads.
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

  /// Starts a detached thread that runs `body` and then exits.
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
      throw SystemError("start thread", errno: result)
    }
  }

  /// A unique identifier for the calling thread.
  static var current: UInt {
    #if canImport(Darwin)
    // SAFETY: the pointer is used only as an identifier and is never dereferenced.
    unsafe UInt(bitPattern: pthread_self())
    #else
    UInt(pthread_self())
    #endif
  }

  /// Lowers the calling thread's priority to about a third of the default CPU share.
  ///
  /// Going lower risks priority inversion, because the thread can be preempted while holding the
  /// allocator's lock.
  package static func lowerPriority() { roost_lower_thread_priority() }

  /// Blocks the calling thread for the given duration.
  package static func sleep(for duration: Duration) { usleep(UInt32(duration / .microseconds(1))) }

  /// Yields the CPU, which is nearly free if no other thread is runnable.
  package static func yield() { sched_yield() }
}

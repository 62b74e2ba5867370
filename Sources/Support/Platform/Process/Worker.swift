import RoostLibc
import Synchronization

/// A background thread that runs jobs in submission order.
package final class Worker: Sendable {
  /// A handle for submitting jobs without keeping the worker alive.
  package let queue: Queue

  /// The job queue shared between the worker thread and its callers.
  package final class Queue: Sendable {
    private struct State {
      var jobs: [@Sendable () -> Void] = []
      var isShuttingDown = false
    }

    private let state = Mutex(State())
    private let drainsOnShutdown: Bool
    private let signal: Signal
    private let exitSignal: Signal

    fileprivate init(drainsOnShutdown: Bool) throws(SystemError) {
      self.drainsOnShutdown = drainsOnShutdown
      signal = try Signal()
      exitSignal = try Signal()
    }

    /// Enqueues a job, or discards it if the worker is shutting down.
    package func perform(_ job: @escaping @Sendable () -> Void) {
      state.withLock { state in
        if !state.isShuttingDown { state.jobs.append(job) }
      }
      signal.raise()
    }

    fileprivate func shutDown() {
      state.withLock { state in
        state.isShuttingDown = true
        if !drainsOnShutdown { state.jobs.removeAll() }
      }
      signal.raise()
      exitSignal.wait()
    }

    fileprivate func run() {
      defer { exitSignal.raise() }
      while true {
        let (jobs, isShuttingDown) = state.withLock { state in
          defer { state.jobs.removeAll() }
          return (state.jobs, state.isShuttingDown)
        }
        for job in jobs { job() }
        if isShuttingDown { return }
        if jobs.isEmpty { signal.wait() }
      }
    }
  }

  /// Starts the worker thread.
  ///
  /// - Parameters:
  ///   - name: The thread name.
  ///   - lowPriority: Whether the thread gets a reduced CPU share under contention.
  ///   - drainsOnShutdown: Whether queued jobs run at shutdown instead of being discarded.
  /// - Throws: `SystemError` if the thread or its signals can't be created.
  package init(
    named name: String,
    lowPriority: Bool = false,
    drainsOnShutdown: Bool = false
  ) throws(SystemError) {
    let queue = try Queue(drainsOnShutdown: drainsOnShutdown)
    self.queue = queue
    try Thread.start(named: name) {
      if lowPriority { Thread.lowerPriority() }
      queue.run()
    }
  }

  /// Shuts down the queue and blocks until the thread finishes.
  deinit {
    queue.shutDown()
  }
}

/// An unowned, read-only buffer that can be sent to another thread.
@safe package struct SharedBytes: @unchecked Sendable {
  /// The buffer, which its owner must keep valid and unmodified while it's shared.
  package let bytes: UnsafeRawBufferPointer

  // SAFETY: the bytes aren't modified while shared, so concurrent reads are safe.
  package init(_ bytes: UnsafeRawBufferPointer) { unsafe self.bytes = bytes }
}

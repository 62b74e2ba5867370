import RoostPlatform
import Synchronization

/// Accepts in-memory connections from clients in the node's own process.
///
/// Clients open connections from their own threads, and the node accepts them on its next event
/// loop turn.
final class InProcessClients: InProcessNodes {
  private struct AcceptQueue {
    var pending: [MemoryPipe] = []
    var isClosed = false
  }

  private let acceptQueue = Mutex(AcceptQueue())
  /// Whether a client has opened, written to, or closed a connection since the node last polled.
  private let hasEvents = Atomic(false)
  private let loop: EventLoop

  init(_ loop: EventLoop) { self.loop = loop }

  var now: UInt64 { SystemClock.monotonicNanoseconds() }

  func open(_ endpoint: Int, wakeClient wake: @escaping @Sendable () -> Void) -> MemoryPipe? {
    let pipe = MemoryPipe(wakeClient: wake) { [weak self] in self?.wakeNode() }
    let isOpen = acceptQueue.withLock { acceptQueue in
      if !acceptQueue.isClosed { acceptQueue.pending.append(pipe) }
      return !acceptQueue.isClosed
    }
    guard isOpen else { return nil }
    wakeNode()
    return pipe
  }

  private func wakeNode() {
    hasEvents.store(true, ordering: .releasing)
    loop.wakeUp()
  }

  /// Removes and returns the newly opened connections, or returns `nil` if there has been no
  /// activity on any connection.
  func takeOpened() -> [MemoryPipe]? {
    guard hasEvents.exchange(false, ordering: .acquiringAndReleasing) else { return nil }
    return acceptQueue.withLock { exchange(&$0.pending, with: []) }
  }

  /// Closes the connections that haven't been accepted and rejects new ones.
  func shutDown() {
    let unaccepted = acceptQueue.withLock { acceptQueue in
      defer { acceptQueue = AcceptQueue(isClosed: true) }
      return acceptQueue.pending
    }
    for pipe in unaccepted { pipe.close(at: .node) }
  }
}

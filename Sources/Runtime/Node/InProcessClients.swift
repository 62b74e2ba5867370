import RoostPlatform
import Synchronization

/// Clients of the node's own process, which reach it without a socket.
///
/// They open connections from their threads; the node's thread takes them in with its next turn.
final class InProcessClients: InProcessNodes {
  private struct AcceptQueue {
    var opened: [MemoryPipe] = []
    var isShut = false
  }

  private let acceptQueue = Mutex(AcceptQueue())
  /// Whether somebody has opened, written or closed since the node last looked.
  private let hasEvents = Atomic(false)
  private let loop: EventLoop

  init(_ loop: EventLoop) { self.loop = loop }

  var now: UInt64 { SystemClock.monotonicNanoseconds() }

  func open(_ endpoint: Int, wakingClientBy wake: @escaping @Sendable () -> Void) -> MemoryPipe? {
    let pipe = MemoryPipe(wakeClient: wake) { [weak self] in self?.wakeNode() }
    let isOpen = acceptQueue.withLock { acceptQueue in
      if !acceptQueue.isShut { acceptQueue.opened.append(pipe) }
      return !acceptQueue.isShut
    }
    guard isOpen else { return nil }
    wakeNode()
    return pipe
  }

  private func wakeNode() {
    hasEvents.store(true, ordering: .releasing)
    loop.wakeUp()
  }

  /// Connections that were opened since the last call; nil: nothing has happened on any.
  func takeOpened() -> [MemoryPipe]? {
    guard hasEvents.exchange(false, ordering: .acquiringAndReleasing) else { return nil }
    return acceptQueue.withLock { acceptQueue in
      defer { acceptQueue.opened = [] }
      return acceptQueue.opened
    }
  }

  /// The node has ended: nobody gets in any more.
  func shutDown() {
    let waiting = acceptQueue.withLock { acceptQueue in
      defer { acceptQueue = AcceptQueue(isShut: true) }
      return acceptQueue.opened
    }
    for pipe in waiting { pipe.close(at: .node) }
  }
}

import RoostPlatform
import Synchronization

/// Clients of the node's own process, which reach it without a socket.
///
/// They open connections from their threads; the node's thread takes them in with its next turn.
final class NearClients: NearNodes {
  private struct Door {
    var opened: [MemoryPipe] = []
    var isShut = false
  }

  private let door = Mutex(Door())
  /// Whether somebody has opened, written or closed since the node last looked.
  private let hasNews = Atomic(false)
  private let loop: EventLoop

  init(_ loop: EventLoop) { self.loop = loop }

  var now: UInt64 { Machine.monotonicNanoseconds() }

  func open(_ endpoint: Int, wakingClientBy wake: @escaping @Sendable () -> Void) -> MemoryPipe? {
    let pipe = MemoryPipe(wakeClient: wake) { [weak self] in self?.wakeNode() }
    let isOpen = door.withLock { door in
      if !door.isShut { door.opened.append(pipe) }
      return !door.isShut
    }
    guard isOpen else { return nil }
    wakeNode()
    return pipe
  }

  private func wakeNode() {
    hasNews.store(true, ordering: .releasing)
    loop.wakeUp()
  }

  /// Connections that were opened since the last call; nil: nothing has happened on any.
  func takeOpened() -> [MemoryPipe]? {
    guard hasNews.exchange(false, ordering: .acquiringAndReleasing) else { return nil }
    return door.withLock { door in
      defer { door.opened = [] }
      return door.opened
    }
  }

  /// The node has ended: nobody gets in any more.
  func shut() {
    let waiting = door.withLock { door in
      defer { door = Door(isShut: true) }
      return door.opened
    }
    for pipe in waiting { pipe.close(at: .node) }
  }
}

import Foundation
import Synchronization
import TestSupport
import Testing

@testable import RoostNode

@Suite(.realTime, .hangTimeout) struct NodeEventTests {
  @Test func consumerCanBeCancelledWhileEventIsDelivered() async throws {
    let broadcaster = NodeEventBroadcaster()
    let consumer = Mutex<Task<Void, Never>?>(nil)
    // This closure runs just before the event is yielded. The sleeps only widen the race.
    let events = broadcaster.stream { event in
      Thread.detachNewThread { consumer.withLock { $0 }?.cancel() }
      Thread.sleep(forTimeInterval: 0.05)
      return event
    }
    let task = Task { for await _ in events {} }
    consumer.withLock { $0 = task }
    try await Task.sleep(for: .milliseconds(50))
    broadcaster.send(.resumed)
    await task.value
  }
}

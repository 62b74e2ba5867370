import RoostBase
import RoostNode
import RoostWire
import Foundation
import TestSupport
import Testing

/// Tests the watch and lock events that a node pushes to its clients.
@Suite(.realTime, .hangTimeout) struct NodeWatchTests {
  private static func watchRequest(
    _ watchID: UInt64,
    from start: UInt64 = 0,
    _ configure: (inout WatchRequest) -> Void = { _ in }
  ) -> [UInt8] {
    var request = WatchRequest(watch: watchID, range: .all, start: Revision(start))
    configure(&request)
    return request.encoded()
  }

  private static func watchEvent(_ event: Event) throws -> WatchEvent {
    guard case .watch(let payload) = event else {
      throw WireClient.MissingResponseError(expected: "watch event")
    }
    return payload
  }

  // Invariants: G9.
  @Test func watchDeliversNewChanges() async throws {
    try await withSingleNode { node in
      let watcher = try WireClient(to: node.address)
      let writer = try WireClient(to: node.address)
      let initialRevision = try writer.put("a", [1])
      let reply = try watcher.call(.watch, Self.watchRequest(1))
      #expect(reply.reply == .watching(from: Revision(initialRevision.rawValue + 1)))
      let revision = try writer.put("b", [2])
      let frame = try #require(try watcher.next())
      #expect(frame.kind == .event && frame.correlationID == 0)
      let event = try Self.watchEvent(try #require(frame.event))
      #expect(event.watches == [1] && event.revision == revision)
      #expect(event.changes.map(\.entry.key) == [Array("b".utf8)])
    }
  }

  @Test func watchReplaysHistoryThenDeliversNewChanges() async throws {
    try await withSingleNode { node in
      let watcher = try WireClient(to: node.address)
      let writer = try WireClient(to: node.address)
      for value in UInt8(1)...200 { _ = try writer.put("k\(value % 7)", [value]) }
      #expect(
        try watcher.call(.watch, Self.watchRequest(9, from: 1)).reply
          == .watching(from: Revision(1))
      )
      var received: [UInt8] = []
      while received.count < 200 {
        received += try Self.watchEvent(watcher.event()).changes.compactMap(\.entry.value.first)
      }
      _ = try writer.put("k", [201])
      received += try Self.watchEvent(watcher.event()).changes.compactMap(\.entry.value.first)
      #expect(received == Array(1...201))
    }
  }

  @Test func cancelledWatchDeliversNoEvents() async throws {
    try await withSingleNode { node in
      let watcher = try WireClient(to: node.address)
      let writer = try WireClient(to: node.address)
      _ = try watcher.call(.watch, Self.watchRequest(1))
      _ = try watcher.call(.watch, Self.watchRequest(2))
      for value in UInt8(1)...50 { _ = try writer.put("k", [value]) }
      let cancelRequest = UInt64(1).littleEndianBytes
      #expect(try watcher.call(.cancelWatch, cancelRequest).reply == .done)
      for value in UInt8(51)...99 { _ = try writer.put("k", [value]) }
      var last: UInt8 = 0
      while last < 99 {
        let event = try Self.watchEvent(watcher.event())
        #expect(event.watches == [2])
        last = event.changes.last?.entry.value.first ?? last
      }
      #expect(
        try watcher.call(.cancelWatch, cancelRequest).reply == .done,
        "cancellation should be idempotent"
      )
      #expect(try watcher.status()[.watches] == 1)
    }
  }

  @Test func rejectsMalformedWatchRequests() async throws {
    try await withSingleNode { node in
      let client = try WireClient(to: node.address)
      for body in [[], [1, 2, 3], Self.watchRequest(1) + [0]] {
        #expect(try client.call(.watch, body).reply == .failure(Failure(.malformed)))
      }
      #expect(try client.call(.cancelWatch, [1]).reply == .failure(Failure(.malformed)))
    }
  }

  @Test func idleWatchReceivesProgressNotifications() async throws {
    try await withSingleNode {
      $0.limits.progressInterval = .milliseconds(100)
    } _: { node in
      let client = try WireClient(to: node.address)
      let revision = try client.put("k", [1])
      _ = try client.call(.watch, Self.watchRequest(1) { $0.wantsProgress = true })
      for _ in 0..<3 {
        let progress = try Self.watchEvent(client.event())
        #expect(progress.changes.isEmpty && progress.revision == revision)
      }
    }
  }

  /// The node pauses events when a watcher's send buffer is full and resumes without gaps once the
  /// watcher reads again.
  // Invariants: G1, I2.
  @Test func slowWatcherUsesBoundedMemoryAndMissesNoEvents() async throws {
    let count = scaled(20, full: 60)
    try await withSingleNode { node in
      let watcher = try WireClient(to: node.address)
      let writer = try WireClient(to: node.address)
      let watchIDs = UInt64(1)...20
      for watchID in watchIDs {
        _ = try watcher.call(.watch, Self.watchRequest(watchID) { $0.wantsPrevious = true })
      }
      // Each 100 kB overwrite produces 4 MB of events, but only 200 kB of history.
      let value = [UInt8](repeating: 1, count: 100_000)
      for _ in 0..<count { _ = try writer.put("k", value) }
      let status = try writer.status()
      #expect(status[.sendBufferBytes] < 6 << 20, "\(status[.sendBufferBytes])")
      var received: [UInt64: [UInt64]] = [:]
      while received.values.reduce(0, { $0 + $1.count }) < count * watchIDs.count {
        let event = try Self.watchEvent(watcher.event())
        for watch in event.watches {
          received[watch, default: []] += event.changes.map(\.entry.version)
        }
      }
      for watchID in watchIDs {
        #expect(received[watchID] == Array(1...UInt64(count)), "watch \(watchID)")
      }
    }
  }

  /// Uses more connections than the node flushes in one turn, and closes some while their events
  /// are pending.
  @Test func deliversEventsInOrderWhileOtherWatchersDisconnect() async throws {
    try await withSingleNode { node in
      var watchers = try (0..<30).map { _ in try WireClient(to: node.address) }
      for watcher in watchers {
        for watchID in UInt64(1)...3 { _ = try watcher.call(.watch, Self.watchRequest(watchID)) }
      }
      let writer = try WireClient(to: node.address)
      for value in UInt8(1)...100 {
        _ = try writer.put("k", [value])
        if value % 10 == 0 { watchers.removeLast() }
      }
      for watcher in watchers {
        var received: [UInt64: [UInt8]] = [:]
        while received.values.reduce(0, { $0 + $1.count }) < 300 {
          let event = try Self.watchEvent(watcher.event())
          for watch in event.watches {
            received[watch, default: []] += event.changes.compactMap(\.entry.value.first)
          }
        }
        #expect(received.count == 3 && received.values.allSatisfy { $0 == Array(1...100) })
      }
      try await writer.waitForStatus { $0[.watches] == 60 }
    }
  }

  // Invariants: G10.
  @Test func disconnectCancelsWatches() async throws {
    try await withSingleNode { node in
      let observer = try WireClient(to: node.address)
      var watcher: WireClient? = try WireClient(to: node.address)
      for watchID in UInt64(1)...100 { _ = try watcher?.call(.watch, Self.watchRequest(watchID)) }
      #expect(try observer.status()[.watches] == 100)
      watcher = nil
      try await observer.waitForStatus { $0[.watches] == 0 }
    }
  }

  // MARK: Locks

  private static let lock = Array("deploy".utf8)

  @Test func pushesLockGrantToWaiter() async throws {
    try await withSingleNode { node in
      let holder = try WireClient(to: node.address)
      let waiter = try WireClient(to: node.address)
      let holderSession = try holder.openSession()
      let waiterSession = try waiter.openSession()
      let acquire = Command.acquire(Acquire([Acquire.Target(Self.lock)]))
      guard case .lock(.granted(let token)) = try holder.run(acquire, of: holderSession, 1) else {
        throw WireClient.MissingResponseError(expected: "grant")
      }
      #expect(try waiter.run(acquire, of: waiterSession, 1) == .lock(.waiting(ahead: 0)))
      _ = try holder.run(.release(Release(token: token)), of: holderSession, 2)
      let frame = try #require(try waiter.next())
      #expect(frame.kind == .event && frame.correlationID == waiterSession.rawValue)
      guard case .lockResolved(let sequence, .lock(.granted(let nextToken))) = frame.event else {
        throw WireClient.MissingResponseError(expected: "grant")
      }
      #expect(sequence == SequenceNumber(1) && nextToken > token)
    }
  }

  @Test func routesLockEventsToNewConnectionAfterReconnect() async throws {
    try await withSingleNode { node in
      let holder = try WireClient(to: node.address)
      let holderSession = try holder.openSession()
      var waiter = try WireClient(to: node.address)
      let waiterSession = try waiter.openSession()
      let acquire = Command.acquire(Acquire([Acquire.Target(Self.lock)]))
      guard case .lock(.granted(let token)) = try holder.run(acquire, of: holderSession, 1) else {
        throw WireClient.MissingResponseError(expected: "grant")
      }
      #expect(try waiter.run(acquire, of: waiterSession, 1) == .lock(.waiting(ahead: 0)))
      let oldConnection = waiter
      waiter = try WireClient(to: node.address)
      #expect(try waiter.run(.keepAlive, of: waiterSession, 0) == .done)
      // Use a separate connection, because the lock events may be sent before this reply.
      #expect(try WireClient(to: node.address).runOneShot(.forceRelease(Self.lock)) == .done)
      guard case .lockLost(let lostToken, let name) = try holder.event() else {
        throw WireClient.MissingResponseError(expected: "lock-lost event")
      }
      #expect(lostToken == token && name == Self.lock)
      guard case .lockResolved(SequenceNumber(1), let reply) = try waiter.event() else {
        throw WireClient.MissingResponseError(expected: "grant")
      }
      // A client that missed the event gets the same result by retrying.
      #expect(try waiter.run(acquire, of: waiterSession, 1) == reply)
      #expect(try oldConnection.next(within: .milliseconds(50))?.event == nil)
    }
  }
}

extension UInt64 {
  var littleEndianBytes: [UInt8] { (0..<8).map { UInt8(truncatingIfNeeded: self >> (8 * $0)) } }
}

import RoostBase
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests that a range of any size is deleted atomically, even if that takes many steps.
@Suite struct RangeDeletionTests {
  private static func key(_ index: Int) -> [UInt8] { UInt64(index).bigEndianBytes }

  /// Returns a store with `count` keys, the session that wrote them, and its next sequence number.
  private static func makeStore(keyCount count: Int) throws -> (Driver, SessionID, next: UInt64) {
    var driver = Driver()
    let session = try driver.openSession()
    var sequence: UInt64 = 0
    for start in stride(from: 0, to: count, by: 500) {
      let requests = (start..<min(start + 500, count)).map { index in
        sequence += 1
        return Request(
          requestID(session, sequence, acked: sequence),
          .operation(.put(Put(key: key(index), value: [1])))
        )
      }
      _ = try driver.apply(requests)
    }
    return (driver, session, sequence + 1)
  }

  @Test(arguments: [0, 193, 255, 256, 700])
  func revokingLeaseDeletesKeysInOneRevision(count: Int) throws {
    var driver = Driver()
    let session = try driver.openSession(ttl: 1_000_000)
    _ = try driver.apply(requestID(session, 1), .grantNamedLease(id: 7, ttl: 100_000))
    let puts = (0..<count).map {
      Operation.put(Put(key: Array("k\($0)".utf8), value: [], options: .init(lifetime: .lease(7))))
    }
    let fill = TransactionOperation(compares: [], then: puts, otherwise: [])
    _ = try driver.apply(requestID(session, 2), .operation(.transaction(fill)))
    let revocation = try driver.apply(requestID(session, 3), .revokeLease(7))
    let deletion = DeleteReply(revision: driver.state.revision, count: UInt64(count))
    #expect(revocation == .deleted(deletion))
    #expect(try driver.apply(requestID(session, 3), .revokeLease(7)) == revocation)
    #expect(driver.state.revision == Revision(count == 0 ? 1 : 3))
    #expect(driver.state.keyspace.tree.liveCount == 0)
    #expect(try driver.apply(requestID(session, 4), .revokeLease(7)).code == .leaseNotFound)
  }

  // Invariants: S3.
  @Test func deletesLargeRangeInOneRevision() throws {
    var (driver, session, sequence) = try Self.makeStore(keyCount: 3000)
    let oldRevision = driver.state.revision
    let range = KeyRange(from: Self.key(100), to: nil)
    let identity = requestID(session, sequence, acked: sequence)
    let reply = try driver.apply(identity, .operation(.deleteRange(DeleteRange(range))))
    let newRevision = Revision(oldRevision.rawValue + 1)
    #expect(reply == .deleted(DeleteReply(revision: newRevision, count: 2900)))
    #expect(driver.state.revision == newRevision)
    #expect(driver.state.status.keys == 100)
    var countQuery = RangeQuery(range)
    countQuery.countOnly = true
    #expect(
      try driver.read(.range(countQuery))
        == .page(Page(revision: newRevision, count: 0, next: nil, entries: []))
    )
    // The keys are still visible at the previous revision.
    let old = try driver.read(.get(Get(key: Self.key(2999), revision: oldRevision)))
    guard case .value(_, let entry) = old else { return #expect(Bool(false)) }
    #expect(entry?.value == [1])
    #expect(try driver.apply(identity, .operation(.deleteRange(DeleteRange(range)))) == reply)
  }

  // Invariants: S3.
  @Test(arguments: scaled([100], full: [1, 100, 512, 100_000]))
  func resultIsIndependentOfStepLimit(steps: Int) throws {
    let (driver, session, sequence) = try Self.makeStore(keyCount: 2000)
    let commands: [Command] = [
      put("a", "1"), .operation(.deleteRange(DeleteRange(.all))), put("b", "2"),
      .operation(.deleteRange(DeleteRange(.all))),
    ]
    var payload: [UInt8] = []
    for (offset, command) in commands.enumerated() {
      let requestSequence = sequence + UInt64(offset)
      RequestBatch.append(
        Request(requestID(session, requestSequence, acked: sequence), command),
        to: &payload
      )
    }
    var reference = driver
    let replies = try reference.apply(payload)
    #expect(replies.count == 4)

    var state = driver.state
    var output = AppliedOutput()
    let index = LogIndex(state.appliedIndex.rawValue + 1)
    var entry = state.begin(payload, at: index, time: ClusterTime(driver.time), into: &output)
    var pauses = 0
    while true {
      var budget = WorkBudget(limit: 4 * steps * WorkBudget.keyCost)
      if state.resume(with: &entry, budget: &budget, into: &output) == .finished { break }
      pauses += 1
    }
    #expect(pauses >= 2000 / max(steps, 256) - 1)
    #expect(state.stateHash == reference.state.stateHash)
    #expect(output.replyBytes == reference.output.replyBytes)
    #expect(try ReplicatedState(chunks: state.snapshotChunks()).stateHash == state.stateHash)
  }

  @Test func deletesInOneStepWhenRangeOrLimitIsSmall() throws {
    let (driver, session, sequence) = try Self.makeStore(keyCount: 600)
    let deletions = [
      DeleteRange(KeyRange(from: [], to: Self.key(255))), DeleteRange(.all, limit: 5),
      DeleteRange(KeyRange(from: [], to: Self.key(400)), wantsPrevious: true),
    ]
    for deletion in deletions {
      var payload: [UInt8] = []
      let command = Command.operation(.deleteRange(deletion))
      RequestBatch.append(Request(requestID(session, sequence), command), to: &payload)
      var state = driver.state
      var output = AppliedOutput()
      var budget = WorkBudget.unlimited
      let index = LogIndex(state.appliedIndex.rawValue + 1)
      var entry = state.begin(payload, at: index, time: ClusterTime(driver.time), into: &output)
      let progress = state.resume(with: &entry, budget: &budget, into: &output)
      #expect(progress == .finished)
    }
  }

  // Invariants: S3.
  @Test func watchesReceiveEachDeletedKeyOnce() throws {
    let count = scaled(2000, full: 9000)
    var (driver, session, sequence) = try Self.makeStore(keyCount: count)
    var watches = WatchTable(state: driver.state)
    let ranges = [KeyRange.all, KeyRange(from: Self.key(count - 10), to: nil)]
    for (offset, range) in ranges.enumerated() {
      let request = WatchRequest(watch: UInt64(offset), range: range)
      let id = WatcherID(connection: UInt64(offset), watch: UInt64(offset))
      try watches.start(request, as: id, by: .none, on: driver.state)
    }
    _ = try driver.apply(
      requestID(session, sequence),
      .operation(.deleteRange(DeleteRange(.all)))
    )
    sequence += 1
    var receivedKeys: [[[UInt8]]] = [[], []]
    var output = WatchOutput()
    for _ in 0..<1000 {
      watches.advance(on: driver.state, into: &output)
      for event in output.events {
        guard case .watch(let watchEvent) = try Event(decodingAll: Array(output.bytes[event.bytes]))
        else {
          continue
        }
        for change in watchEvent.changes {
          #expect(change.isRemoval && change.entry.modified == driver.state.revision)
          receivedKeys[Int(event.connection)].append(change.entry.key)
        }
        watches.didSend(event.bytes.count, on: event.connection)
      }
      output.removeAll()
      if !watches.hasWork { break }
    }
    #expect(receivedKeys[0] == (0..<count).map(Self.key))
    #expect(receivedKeys[1] == (count - 10..<count).map(Self.key))
  }
}

/// Tests client-chosen lease IDs and one-time compaction, which etcd clients rely on.
@Suite struct EtcdSemanticsTests {
  // Invariants: I10.
  @Test func leaseWithCustomIDRenewsAndExpires() throws {
    var driver = Driver()
    let session = try driver.openSession(ttl: 1_000_000)
    let grant = Command.grantNamedLease(id: 7, ttl: 5000)
    #expect(try driver.apply(requestID(session, 1), grant) == .leaseGranted(id: 7, ttl: 5000))
    #expect(try driver.apply(requestID(session, 1), grant) == .leaseGranted(id: 7, ttl: 5000))
    #expect(
      try driver.apply(requestID(session, 2), grant) == .failure(Failure(.leaseExists, detail: 7))
    )
    let options = WriteOptions(lifetime: .lease(7))
    _ = try driver.apply(
      requestID(session, 3),
      .operation(.put(Put(key: [1], value: [], options: options)))
    )
    driver.state = try ReplicatedState(chunks: driver.state.snapshotChunks())
    driver.time += 4_000_000_000
    #expect(try driver.apply(requestID(session, 4), .renewLeases([7])) == .renewed([true]))
    driver.time += 4_000_000_000
    _ = try driver.apply([] as [Request])
    #expect(driver.state.status.keys == 1)
    driver.time += 1_000_000_000
    _ = try driver.apply([] as [Request])
    #expect(driver.state.status.keys == 0)
    #expect(driver.state.status.leases == 0)
    #expect(try driver.apply(requestID(session, 5), grant) == .leaseGranted(id: 7, ttl: 5000))
  }

  @Test func generatedIDsSkipCustomIDs() throws {
    var driver = Driver()
    let session = try driver.openSession(ttl: 1_000_000)
    guard
      case .leaseGranted(let first, _) = try driver.apply(
        requestID(session, 1),
        .grantLease(ttl: 1000)
      )
    else { return #expect(Bool(false)) }
    // The IDs that the store would assign to the next lease in this slot and to the next session.
    let lease = first + 1 << 25
    let nextSessionID = session.rawValue + 2
    for (offset, id) in [lease, nextSessionID].enumerated() {
      let reply = try driver.apply(
        requestID(session, 2 + UInt64(offset)),
        .grantNamedLease(id: id, ttl: 100_000)
      )
      #expect(reply == .leaseGranted(id: id, ttl: 100_000))
    }
    _ = try driver.apply(requestID(session, 4), .revokeLease(first))
    guard
      case .leaseGranted(let second, _) = try driver.apply(
        requestID(session, 5),
        .grantLease(ttl: 1000)
      )
    else { return #expect(Bool(false)) }
    #expect(second != lease)
    #expect(try driver.openSession(id: 2).rawValue != nextSessionID)
    #expect(
      driver.state.leases.slot(of: LeaseNumber(lease))
        != driver.state.leases.slot(of: LeaseNumber(second))
    )
  }

  /// The client chooses an ID for the first lease that collides with the ID that the store would
  /// derive from the second lease's slot.
  @Test func customIDTakesPrecedenceOverSlotID() throws {
    var driver = Driver()
    let session = try driver.openSession(ttl: 1_000_000)
    let collidingID = UInt64(1 << 25 | 1 << 1 | 1)
    for (offset, id) in [collidingID, 7].enumerated() {
      let reply = try driver.apply(
        requestID(session, 1 + UInt64(offset)),
        .grantNamedLease(id: id, ttl: 100_000)
      )
      #expect(reply == .leaseGranted(id: id, ttl: 100_000))
    }
    #expect(driver.state.leases.slot(of: LeaseNumber(collidingID)) == 0)
    #expect(driver.state.leases.slot(of: LeaseNumber(7)) == 1)
    driver.state = try ReplicatedState(chunks: driver.state.snapshotChunks())
    #expect(driver.state.leases.slot(of: LeaseNumber(collidingID)) == 0)
    #expect(driver.state.leases.slot(of: LeaseNumber(7)) == 1)
    _ = try driver.apply(requestID(session, 3), .revokeLease(collidingID))
    #expect(driver.state.leases.slot(of: LeaseNumber(collidingID)) == nil)
    #expect(driver.state.leases.slot(of: LeaseNumber(7)) == 1)
  }

  // Invariants: I10.
  @Test func clientCompactionRejectsRepeatedAndFutureRevisions() throws {
    var driver = Driver()
    let session = try driver.openSession()
    for sequence in UInt64(2)...9 {
      _ = try driver.apply(requestID(session, sequence), put("a", "\(sequence)"))
    }
    func get(_ revision: UInt64) throws -> Reply {
      try driver.read(.get(Get(key: Array("a".utf8), revision: Revision(revision))))
    }
    // The store's own compaction doesn't cause a client's compaction to fail.
    _ = try driver.apply(requestID(session, 10), .compact(Revision(6)))
    #expect(try driver.apply(requestID(session, 11), .compactOnce(Revision(5))) == .done)
    let repeatedReply = try driver.apply(requestID(session, 12), .compactOnce(Revision(5)))
    #expect(repeatedReply == .failure(Failure(.compacted, detail: 5)))
    #expect(try driver.apply(requestID(session, 13), .compactOnce(Revision(8))) == .done)
    let futureReply = try driver.apply(requestID(session, 14), .compactOnce(Revision(10)))
    #expect(futureReply == .failure(Failure(.futureRevision, detail: 9)))
    #expect(try get(7) == .failure(Failure(.compacted, detail: 8)))
    guard case .value(_, let entry) = try get(8) else { return #expect(Bool(false)) }
    #expect(entry?.value == Array("8".utf8))
    // A watch can start at the compaction revision, but not before it.
    var watches = WatchTable(state: driver.state)
    let id = WatcherID(connection: 1, watch: 1)
    #expect(throws: Failure(.compacted, detail: 8)) {
      try watches.start(
        WatchRequest(watch: 1, range: .all, start: Revision(7)),
        as: id,
        by: .none,
        on: driver.state
      )
    }
    let request = WatchRequest(watch: 1, range: .all, start: Revision(8))
    #expect(try watches.start(request, as: id, by: .none, on: driver.state) == Revision(8))
    let restored = try ReplicatedState(chunks: driver.state.snapshotChunks())
    #expect(restored.stateHash == driver.state.stateHash)
  }
}

import RoostBase
@testable import RoostStore
import RoostWire
import Testing

/// Ranges of any size are removed at once, in as many steps as that takes.
@Suite struct RangeDeletionTests {
  private static func key(_ number: Int) -> [UInt8] { UInt64(number).bigEndianBytes }

  /// A store with so many keys, and the session that made them.
  private static func store(of count: Int) throws -> (Driver, SessionID, next: UInt64) {
    var driver = Driver()
    let session = try driver.openSession()
    var sequence: UInt64 = 0
    for start in stride(from: 0, to: count, by: 500) {
      let requests = (start..<min(start + 500, count)).map { number in
        sequence += 1
        return Request(
          at(session, sequence, acked: sequence),
          .operation(.put(Put(key: key(number), value: [1])))
        )
      }
      _ = try driver.apply(requests)
    }
    return (driver, session, sequence + 1)
  }

  // Invariants: S3.
  @Test func aRangeOfAnySizeGoesInOneRevision() throws {
    var (driver, session, sequence) = try Self.store(of: 3000)
    let before = driver.state.revision
    let range = KeyRange(from: Self.key(100), to: nil)
    let identity = at(session, sequence, acked: sequence)
    let reply = try driver.apply(identity, .operation(.deleteRange(DeleteRange(range))))
    let after = Revision(before.rawValue + 1)
    #expect(reply == .deleted(Deleted(revision: after, count: 2900)))
    #expect(driver.state.revision == after)
    #expect(driver.state.status.keys == 100)
    var count = RangeQuery(range)
    count.countOnly = true
    #expect(
      try driver.read(.range(count))
        == .page(Page(revision: after, count: 0, next: nil, entries: []))
    )
    // Whoever reads at the revision before still sees all.
    let old = try driver.read(.get(Get(key: Self.key(2999), revision: before)))
    guard case .value(_, let entry) = old else { return #expect(Bool(false)) }
    #expect(entry?.value == [1])
    #expect(try driver.apply(identity, .operation(.deleteRange(DeleteRange(range)))) == reply)
  }

  // Invariants: S3.
  @Test(arguments: [1, 100, 512, 100_000])
  func inHowManyStepsDoesNotMatter(steps: Int) throws {
    let (driver, session, sequence) = try Self.store(of: 2000)
    let commands: [Command] = [
      put("a", "1"), .operation(.deleteRange(DeleteRange(.everything))), put("b", "2"),
      .operation(.deleteRange(DeleteRange(.everything))),
    ]
    var payload: [UInt8] = []
    for (place, command) in commands.enumerated() {
      let number = sequence + UInt64(place)
      RequestBatch.append(Request(at(session, number, acked: sequence), command), to: &payload)
    }
    #expect(driver.state.isLongRunning(payload))
    var whole = driver
    let replies = try whole.apply(payload)
    #expect(replies.count == 4)

    var state = driver.state
    var output = AppliedOutput()
    let index = LogIndex(state.appliedIndex.rawValue + 1)
    var entry = state.begin(payload, at: index, time: ClusterTime(driver.time), into: &output)
    var pauses = 0
    while !state.resume(with: &entry, steps: steps, into: &output) { pauses += 1 }
    #expect(pauses >= 2000 / max(steps, 256) - 1)
    #expect(state.stateHash == whole.state.stateHash)
    #expect(output.replyBytes == whole.output.replyBytes)
    #expect(try ReplicatedState(chunks: state.snapshotChunks()).stateHash == state.stateHash)
  }

  @Test func whatIsShortOrAsksMoreIsAppliedInOneGo() throws {
    let (driver, session, sequence) = try Self.store(of: 600)
    let deletions = [
      DeleteRange(KeyRange(from: [], to: Self.key(512))), DeleteRange(.everything, limit: 5),
      DeleteRange(.everything, wantsPrevious: true),
    ]
    for deletion in deletions {
      var payload: [UInt8] = []
      let command = Command.operation(.deleteRange(deletion))
      RequestBatch.append(Request(at(session, sequence), command), to: &payload)
      #expect(!driver.state.isLongRunning(payload))
    }
  }

  // Invariants: S3.
  @Test func everyWatchIsToldEachKeyOnce() throws {
    var (driver, session, sequence) = try Self.store(of: 9000)
    var watches = WatchTable(beside: driver.state)
    let ranges = [KeyRange.everything, KeyRange(from: Self.key(8990), to: nil)]
    for (place, range) in ranges.enumerated() {
      let request = WatchRequest(watch: UInt64(place), range: range)
      let id = WatcherID(connection: UInt64(place), watch: UInt64(place))
      try watches.start(request, as: id, by: .none, on: driver.state)
    }
    _ = try driver.apply(
      at(session, sequence),
      .operation(.deleteRange(DeleteRange(.everything)))
    )
    sequence += 1
    var seen: [[[UInt8]]] = [[], []]
    var output = WatchOutput()
    for _ in 0..<1000 {
      watches.advance(on: driver.state, into: &output)
      for event in output.events {
        guard case .watch(let news) = try Event(decodingAll: Array(output.bytes[event.bytes]))
        else {
          continue
        }
        for change in news.changes {
          #expect(change.isRemoval && change.entry.modified == driver.state.revision)
          seen[Int(event.connection)].append(change.entry.key)
        }
        watches.didSend(event.bytes.count, on: event.connection)
      }
      output.removeAll()
      if !watches.hasWork { break }
    }
    #expect(seen[0] == (0..<9000).map(Self.key))
    #expect(seen[1] == (8990..<9000).map(Self.key))
  }
}

/// What clients of other stores bring along: ids of their own, compaction, and questions about whole ranges.
@Suite struct ForeignHabitsTests {
  // Invariants: I10.
  @Test func aLeaseUnderAClientsIdLivesAndEndsAsOthersDo() throws {
    var driver = Driver()
    let session = try driver.openSession(ttl: 1_000_000)
    let grant = Command.grantNamedLease(id: 7, ttl: 5000)
    #expect(try driver.apply(at(session, 1), grant) == .leaseGranted(id: 7, ttl: 5000))
    #expect(try driver.apply(at(session, 1), grant) == .leaseGranted(id: 7, ttl: 5000))
    #expect(try driver.apply(at(session, 2), grant) == .failure(Failure(.leaseExists, detail: 7)))
    let options = WriteOptions(lifetime: .lease(7))
    _ = try driver.apply(
      at(session, 3),
      .operation(.put(Put(key: [1], value: [], options: options)))
    )
    driver.state = try ReplicatedState(chunks: driver.state.snapshotChunks())
    driver.time += 4_000_000_000
    #expect(try driver.apply(at(session, 4), .renewLeases([7])) == .renewed([true]))
    driver.time += 4_000_000_000
    _ = try driver.apply([] as [Request])
    #expect(driver.state.status.keys == 1)
    driver.time += 1_000_000_000
    _ = try driver.apply([] as [Request])
    #expect(driver.state.status.keys == 0)
    #expect(driver.state.status.leases == 0)
    #expect(try driver.apply(at(session, 5), grant) == .leaseGranted(id: 7, ttl: 5000))
  }

  /// The store never gives out an id that a client has taken.
  @Test func anIdThatAClientTookIsPassedOver() throws {
    var driver = Driver()
    let session = try driver.openSession(ttl: 1_000_000)
    guard
      case .leaseGranted(let first, _) = try driver.apply(at(session, 1), .grantLease(ttl: 1000))
    else { return #expect(Bool(false)) }
    // The ids of the next lease in the same slot, and of the next session.
    let (lease, next) = (first + 1 << 25, session.rawValue + 2)
    for (place, id) in [lease, next].enumerated() {
      let reply = try driver.apply(
        at(session, 2 + UInt64(place)),
        .grantNamedLease(id: id, ttl: 100_000)
      )
      #expect(reply == .leaseGranted(id: id, ttl: 100_000))
    }
    _ = try driver.apply(at(session, 4), .revokeLease(first))
    guard
      case .leaseGranted(let second, _) = try driver.apply(at(session, 5), .grantLease(ttl: 1000))
    else { return #expect(Bool(false)) }
    #expect(second != lease)
    #expect(try driver.openSession(id: 2).rawValue != next)
    #expect(driver.state.leases.slot(of: lease) != driver.state.leases.slot(of: second))
  }

  /// Two clients chose ids, and one of them is that which the store would give the other's slot.
  @Test func anIdThatIsAnotherSlotsOwnNamesItsLeaseAlone() throws {
    var driver = Driver()
    let session = try driver.openSession(ttl: 1_000_000)
    let taken = UInt64(1 << 25 | 1 << 1 | 1)
    for (place, id) in [taken, 7].enumerated() {
      let reply = try driver.apply(
        at(session, 1 + UInt64(place)),
        .grantNamedLease(id: id, ttl: 100_000)
      )
      #expect(reply == .leaseGranted(id: id, ttl: 100_000))
    }
    #expect(driver.state.leases.slot(of: taken) == 0)
    #expect(driver.state.leases.slot(of: 7) == 1)
    driver.state = try ReplicatedState(chunks: driver.state.snapshotChunks())
    #expect(driver.state.leases.slot(of: taken) == 0)
    #expect(driver.state.leases.slot(of: 7) == 1)
    _ = try driver.apply(at(session, 3), .revokeLease(taken))
    #expect(driver.state.leases.slot(of: taken) == nil)
    #expect(driver.state.leases.slot(of: 7) == 1)
  }

  // Invariants: I10.
  @Test func historyIsCompactedOnceToEachRevision() throws {
    var driver = Driver()
    let session = try driver.openSession()
    for number in UInt64(1)...9 { _ = try driver.apply(at(session, number), put("a", "\(number)")) }
    func get(_ revision: UInt64) throws -> Reply {
      try driver.read(.get(Get(key: Array("a".utf8), revision: Revision(revision))))
    }
    // What the store has forgotten by itself makes no difference to clients.
    _ = try driver.apply(at(session, 10), .compact(Revision(6)))
    #expect(try driver.apply(at(session, 11), .compactOnce(Revision(5))) == .done)
    let again = try driver.apply(at(session, 12), .compactOnce(Revision(5)))
    #expect(again == .failure(Failure(.compacted, detail: 5)))
    #expect(try driver.apply(at(session, 13), .compactOnce(Revision(8))) == .done)
    let future = try driver.apply(at(session, 14), .compactOnce(Revision(10)))
    #expect(future == .failure(Failure(.futureRevision, detail: 9)))
    #expect(try get(7) == .failure(Failure(.compacted, detail: 8)))
    guard case .value(_, let entry) = try get(8) else { return #expect(Bool(false)) }
    #expect(entry?.value == Array("8".utf8))
    // A watch may begin with the change that made it.
    var watches = WatchTable(beside: driver.state)
    let id = WatcherID(connection: 1, watch: 1)
    #expect(throws: Failure(.compacted, detail: 8)) {
      try watches.start(
        WatchRequest(watch: 1, range: .everything, start: Revision(7)),
        as: id,
        by: .none,
        on: driver.state
      )
    }
    let start = WatchRequest(watch: 1, range: .everything, start: Revision(8))
    #expect(try watches.start(start, as: id, by: .none, on: driver.state) == Revision(8))
    let restored = try ReplicatedState(chunks: driver.state.snapshotChunks())
    #expect(restored.stateHash == driver.state.stateHash)
  }
}

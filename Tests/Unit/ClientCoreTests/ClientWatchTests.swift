import RoostBase
import RoostClientCore
import RoostWire
import Testing

/// Tests that watches deliver changes without gaps or duplicates across node and connection
/// failures.
@Suite struct ClientWatchTests {
  private static let range = KeyRange(prefix: [97])

  private static func change(_ revision: UInt64, _ key: UInt8 = 97) -> WatchEvent.Change {
    let revisions = (created: Revision(1), modified: Revision(revision))
    let entry = KeyValue(key: [97, key], value: [1], revisions: revisions, version: 1)
    return WatchEvent.Change(isRemoval: false, entry: entry)
  }

  /// Drains the sent frames and returns the watch requests with their correlation IDs.
  private static func takeWatchRequests(
    _ harness: inout ClientMachineHarness
  ) throws -> [(UInt64, WatchRequest)] {
    try harness.takeFrames().filter { $0.kind == .watch }.map {
      ($0.correlation, try WatchRequest(decodingAll: $0.body))
    }
  }

  private static func sendChanges(
    _ harness: inout ClientMachineHarness,
    _ wireID: UInt64,
    through revision: UInt64,
    _ changes: [WatchEvent.Change],
    hasMore: Bool = false,
    on link: LinkID
  ) {
    let event = WatchEvent(
      watches: [wireID],
      revision: Revision(revision),
      hasMore: hasMore,
      changes: changes
    )
    harness.deliverEvent(.watch(event), on: link)
  }

  /// Returns the revision and second key byte of each delivered change.
  private static func deliveredChanges(_ harness: ClientMachineHarness) -> [[UInt64]] {
    harness.effects.notices.flatMap { notice -> [[UInt64]] in
      guard case .watch(_, .changes(let changes, _, _)) = notice else { return [] }
      return changes.map { [$0.entry.modified.rawValue, UInt64($0.entry.key[1])] }
    }
  }

  /// Returns a harness with one watch that starts at revision 5.
  private static func startWatch(
    _ configure: (inout ClientSettings) -> Void = { _ in }
  ) throws -> (ClientMachineHarness, LinkID, WatchID, WatchRequest) {
    var harness = ClientMachineHarness(endpoints: 2, configure)
    let template = WatchRequest(watch: 0, range: range)
    let id = harness.machine.watch(template, now: harness.now, into: &harness.effects)
    let link = try harness.accept()
    let (correlation, request) = try #require(try takeWatchRequests(&harness).first)
    #expect(request.start == .zero && request.range == range)
    harness.deliverReply(CallID(correlation), .watching(from: Revision(5)), on: link)
    #expect(harness.effects.notices == [.watch(id, .started(from: Revision(5)))])
    return (harness, link, id, request)
  }

  // Invariants: G12.
  @Test func watchResumesAfterLastDeliveredRevision() throws {
    var (harness, link, _, original) = try Self.startWatch()
    Self.sendChanges(
      &harness,
      original.watch,
      through: 7,
      [Self.change(6), Self.change(7)],
      on: link
    )
    harness.machine.didDisconnect(link, because: "reset", now: harness.now, into: &harness.effects)
    let newLink = try harness.accept()
    let request = try #require(try Self.takeWatchRequests(&harness).first?.1)
    #expect(request.start == Revision(8) && request.watch != original.watch)
    // Late events for the previous watch ID must be ignored.
    Self.sendChanges(&harness, original.watch, through: 8, [Self.change(8)], on: newLink)
    Self.sendChanges(
      &harness,
      request.watch,
      through: 9,
      [Self.change(8), Self.change(9)],
      on: newLink
    )
    #expect(Self.deliveredChanges(harness).map { $0[0] } == [6, 7, 8, 9])
  }

  // Invariants: G12.
  @Test func watchResumesAtStartRevisionIfNoEventArrived() throws {
    var (harness, link, _, _) = try Self.startWatch()
    harness.machine.didDisconnect(link, because: "reset", now: harness.now, into: &harness.effects)
    _ = try harness.accept()
    #expect(try Self.takeWatchRequests(&harness).first?.1.start == Revision(5))
  }

  // Invariants: G7.
  @Test func deduplicatesPartiallyDeliveredRevision() throws {
    var (harness, link, _, original) = try Self.startWatch()
    let parts = (97...100).map { Self.change(6, $0) }
    Self.sendChanges(
      &harness,
      original.watch,
      through: 6,
      Array(parts[..<2]),
      hasMore: true,
      on: link
    )
    harness.machine.didDisconnect(link, because: "reset", now: harness.now, into: &harness.effects)
    let newLink = try harness.accept()
    let request = try #require(try Self.takeWatchRequests(&harness).first?.1)
    #expect(request.start == Revision(6))
    // The second node divides the same revision's changes into events differently.
    Self.sendChanges(
      &harness,
      request.watch,
      through: 6,
      Array(parts[..<3]),
      hasMore: true,
      on: newLink
    )
    Self.sendChanges(&harness, request.watch, through: 7, [parts[3], Self.change(7)], on: newLink)
    #expect(Self.deliveredChanges(harness) == [[6, 97], [6, 98], [6, 99], [6, 100], [7, 97]])
  }

  @Test func pausesWatchWhenSlowReaderExceedsByteBudget() throws {
    var (harness, link, id, original) = try Self.startWatch { $0.watchByteBudget = 200 }
    let batch = (6...9).map { Self.change(UInt64($0)) }
    Self.sendChanges(&harness, original.watch, through: 9, batch, on: link)
    #expect(try harness.takeFrames().map(\.kind) == [.cancelWatch])
    Self.sendChanges(&harness, original.watch, through: 10, [Self.change(10)], on: link)
    #expect(Self.deliveredChanges(harness).count == 4)
    harness.machine.didRead(100, of: id, now: harness.now, into: &harness.effects)
    #expect(try Self.takeWatchRequests(&harness).isEmpty)
    harness.machine.didRead(168, of: id, now: harness.now, into: &harness.effects)
    #expect(try Self.takeWatchRequests(&harness).first?.1.start == Revision(10))
  }

  // Invariants: G4.
  @Test func compactionTerminatesWatch() throws {
    var (harness, link, id, original) = try Self.startWatch()
    let compaction = WatchEvent(
      watches: [original.watch],
      revision: Revision(5),
      compactedBelow: Revision(90)
    )
    harness.deliverEvent(.watch(compaction), on: link)
    #expect(harness.effects.notices.last == .watch(id, .compacted(oldest: Revision(90))))
    harness.machine.didDisconnect(link, because: "reset", now: harness.now, into: &harness.effects)
    #expect(harness.effects.connects.isEmpty, "a terminated watch must not reconnect")
  }

  @Test func watchFailsOverWhenNodeHasNoLeader() throws {
    var (harness, link, _, _) = try Self.startWatch()
    harness.advanceTime(.milliseconds(800))
    #expect(try harness.takeFrames().map(\.kind) == [.status], "an idle node must be pinged")
    harness.deliverStatus(canServe: false, lag: .seconds(4), on: link)
    #expect(harness.effects.connects.last?.endpoint == 1)
    harness.deliverStatus(on: try harness.accept())
    #expect(try harness.takeFrames().map(\.kind) == [.cancelWatch, .watch])
  }

  @Test func cancelledWatchDeliversNoEvents() throws {
    var (harness, link, id, original) = try Self.startWatch()
    harness.machine.cancelWatch(id, now: harness.now, into: &harness.effects)
    #expect(try harness.takeFrames().map(\.kind) == [.cancelWatch])
    Self.sendChanges(&harness, original.watch, through: 6, [Self.change(6)], on: link)
    #expect(Self.deliveredChanges(harness).isEmpty)
  }

  @Test func multiplexesWatchesOnOneConnection() throws {
    var harness = ClientMachineHarness(endpoints: 1)
    let ids = (0..<100).map { _ in
      harness.machine.watch(
        WatchRequest(watch: 0, range: Self.range, start: Revision(3)),
        now: harness.now,
        into: &harness.effects
      )
    }
    let link = try harness.accept()
    let requests = try Self.takeWatchRequests(&harness)
    #expect(requests.count == 100 && Set(requests.map(\.1.watch)).count == 100)
    for (_, request) in requests.reversed() {
      Self.sendChanges(&harness, request.watch, through: 3, [Self.change(3)], on: link)
    }
    let notifiedIDs = harness.effects.notices.compactMap { notice -> WatchID? in
      if case .watch(let id, .changes) = notice { id } else { nil }
    }
    #expect(notifiedIDs == ids.reversed())
  }

  /// Returns a harness with `count` watches on the same range, all starting at revision 3.
  private static func startWatches(
    _ count: Int,
    _ configure: (inout ClientSettings) -> Void = { _ in }
  ) throws -> (ClientMachineHarness, LinkID, [WatchID], [UInt64]) {
    var harness = ClientMachineHarness(endpoints: 2, configure)
    let ids = (0..<count).map { _ in
      harness.machine.watch(
        WatchRequest(watch: 0, range: range, start: Revision(3)),
        now: harness.now,
        into: &harness.effects
      )
    }
    let link = try harness.accept()
    let wireIDs = try takeWatchRequests(&harness).map(\.1.watch)
    return (harness, link, ids, wireIDs)
  }

  private static func sendChanges(
    _ harness: inout ClientMachineHarness,
    _ wireIDs: [UInt64],
    through revision: UInt64,
    _ changes: [WatchEvent.Change],
    on link: LinkID
  ) {
    let event = WatchEvent(watches: wireIDs, revision: Revision(revision), changes: changes)
    harness.deliverEvent(.watch(event), on: link)
  }

  private static func revisionsByWatch(_ harness: ClientMachineHarness) -> [WatchID: [UInt64]] {
    var revisions: [WatchID: [UInt64]] = [:]
    for notice in harness.effects.notices {
      guard case .watch(let id, .changes(let changes, _, _)) = notice else { continue }
      revisions[id, default: []] += changes.map { $0.entry.modified.rawValue }
    }
    return revisions
  }

  @Test func deliversSharedEventToAllListedWatches() throws {
    var (harness, link, ids, wireIDs) = try Self.startWatches(3)
    let unknownID = wireIDs[2] + 1
    Self.sendChanges(
      &harness,
      wireIDs + [unknownID],
      through: 4,
      [Self.change(3), Self.change(4)],
      on: link
    )
    Self.sendChanges(&harness, [wireIDs[2], wireIDs[0]], through: 5, [Self.change(5)], on: link)
    #expect(
      Self.revisionsByWatch(harness) == [ids[0]: [3, 4, 5], ids[1]: [3, 4], ids[2]: [3, 4, 5]]
    )
    harness.machine.didDisconnect(link, because: "reset", now: harness.now, into: &harness.effects)
    _ = try harness.accept()
    let starts = try Self.takeWatchRequests(&harness).map(\.1.start.rawValue)
    #expect(
      starts.sorted() == [5, 6, 6],
      "each watch must resume after its last delivered revision"
    )
  }

  @Test func sharedEventSkipsCancelledWatch() throws {
    var (harness, link, ids, wireIDs) = try Self.startWatches(3)
    harness.machine.cancelWatch(ids[1], now: harness.now, into: &harness.effects)
    // The node sent this event before it received the cancellation.
    Self.sendChanges(&harness, wireIDs, through: 3, [Self.change(3)], on: link)
    #expect(Self.revisionsByWatch(harness) == [ids[0]: [3], ids[2]: [3]])
  }

  // Invariants: G5.
  @Test func deduplicatesSharedEventPerWatch() throws {
    var (harness, link, ids, wireIDs) = try Self.startWatches(2)
    Self.sendChanges(
      &harness,
      [wireIDs[0]],
      through: 4,
      [Self.change(3), Self.change(4)],
      on: link
    )
    Self.sendChanges(&harness, wireIDs, through: 5, (3...5).map { Self.change($0) }, on: link)
    // An event that lists the same watch twice is delivered once.
    Self.sendChanges(&harness, [wireIDs[0], wireIDs[0]], through: 6, [Self.change(6)], on: link)
    #expect(Self.revisionsByWatch(harness) == [ids[0]: [3, 4, 5, 6], ids[1]: [3, 4, 5]])
  }

  @Test func slowReaderDoesNotPauseOtherWatches() throws {
    var (harness, link, ids, wireIDs) = try Self.startWatches(2) { $0.watchByteBudget = 200 }
    Self.sendChanges(&harness, wireIDs, through: 4, [Self.change(3), Self.change(4)], on: link)
    harness.machine.didRead(134, of: ids[1], now: harness.now, into: &harness.effects)
    Self.sendChanges(&harness, wireIDs, through: 6, [Self.change(5), Self.change(6)], on: link)
    let cancelled = try harness.takeFrames().filter { $0.kind == .cancelWatch }
    var expectedBody: [UInt8] = []
    expectedBody.append(littleEndian: wireIDs[0])
    #expect(cancelled.map(\.body) == [expectedBody])
    Self.sendChanges(&harness, wireIDs, through: 7, [Self.change(7)], on: link)
    #expect(Self.revisionsByWatch(harness) == [ids[0]: [3, 4, 5, 6], ids[1]: [3, 4, 5, 6, 7]])
  }

  @Test func compactionTerminatesAllListedWatches() throws {
    var (harness, link, ids, wireIDs) = try Self.startWatches(3)
    let compaction = WatchEvent(
      watches: Array(wireIDs[..<2]),
      revision: Revision(3),
      compactedBelow: Revision(9)
    )
    harness.deliverEvent(.watch(compaction), on: link)
    Self.sendChanges(&harness, wireIDs, through: 3, [Self.change(3)], on: link)
    #expect(Self.revisionsByWatch(harness) == [ids[2]: [3]])
    let compactions = harness.effects.notices.filter { notice in
      ids[..<2].contains { notice == .watch($0, .compacted(oldest: Revision(9))) }
    }
    #expect(compactions.count == 2)
  }
}

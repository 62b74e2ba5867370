import RoostBase
import RoostWire
import TestSupport
import Testing

/// Tests that every encoding round-trips, is canonical, and fails to decode when truncated.
@Suite struct CodecPropertyTests {
  private func check<Value: WireCodable & Equatable>(_ value: Value, _ type: Value.Type) throws {
    let bytes = value.encoded()
    #expect(try Value(decodingAll: bytes) == value)
    for count in 0..<bytes.count {
      #expect(throws: WireError.self) { try Value(decodingAll: Array(bytes[..<count])) }
    }
    #expect(throws: WireError.self) { try Value(decodingAll: bytes + [0]) }
    for bit in 0..<(8 * bytes.count) {
      var flipped = bytes
      flipped[bit / 8] ^= 1 << UInt8(bit % 8)
      // A flipped bit must either fail to decode or yield the canonical encoding of another value.
      guard let decoded = try? Value(decodingAll: flipped) else { continue }
      #expect(decoded != value)
      #expect(decoded.encoded() == flipped)
    }
  }

  @Test(arguments: CommandExamples.commands.map { $0.command })
  func commandEncodingIsCanonical(_ command: Command) throws {
    try check(command, Command.self)
    let identity = RequestIdentity.session(
      SessionID(1),
      SequenceNumber(2),
      firstIncomplete: SequenceNumber(1)
    )
    try check(Request(identity, command), Request.self)
    let oneShot = RequestIdentity.oneShot(OneShotID(high: 1, low: 2), expiry: ClusterTime(3))
    #expect(try Request(decodingAll: Request(oneShot, command).encoded()).command == command)
  }

  @Test func credentialFollowsRequestFingerprint() throws {
    let id = OneShotID(high: 1, low: 2, fingerprint: 96)
    let request = Request(.oneShot(id, expiry: ClusterTime(3)), .keepAlive)
    try check(request, Request.self)
    var logged: [UInt8] = []
    Request.append(request.encoded().span, of: Credential(token: "anna"), to: &logged)
    let credential = Request.credential(in: logged.span)
    let offset = RequestLayout.commandOffset(in: logged.span)
    #expect(credential == Credential(token: "anna") && offset == logged.count - 1)
  }

  @Test(arguments: CommandExamples.queries.map { $0.query })
  func queryEncodingIsCanonical(_ query: Query) throws { try check(query, Query.self) }

  @Test(arguments: CommandExamples.replies.map { $0.reply })
  func replyEncodingIsCanonical(_ reply: Reply) throws { try check(reply, Reply.self) }

  @Test(arguments: CommandExamples.events.map { $0.event })
  func eventEncodingIsCanonical(_ event: Event) throws { try check(event, Event.self) }

  @Test func rejectsWatchEventWithInvalidWatchCount() {
    let event = Event.watch(WatchEvent(watches: [7, 9, 1 << 40], revision: Revision(3)))
    #expect((try? Event(decodingAll: event.encoded())) == event)
    for count in [UInt32](0...2) + [4, 5, 1 << 29, .max] {
      var bytes = event.encoded()
      bytes.overwrite(at: 1, littleEndian: count)
      #expect((try? Event(decodingAll: bytes)) == nil, "\(count) watches")
    }
  }

  @Test func watchRequestEncodingIsCanonical() throws {
    try check(CommandExamples.watch, WatchRequest.self)
  }

  @Test(arguments: UInt64(1)...scaled(1, full: 4))
  func randomCommandsAndQueriesRoundTrip(seed: UInt64) throws {
    var workload = RandomWorkload(seed: seed)
    for _ in 0..<300 {
      let command = workload.command()
      #expect(try Command(decodingAll: command.encoded()) == command)
      let query = workload.query()
      #expect(try Query(decodingAll: query.encoded()) == query)
    }
  }

  @Test func errorCodesAreStable() {
    let stateMachineCodes = ErrorCode.allCases.filter { $0.rawValue < 100 }.map { $0.rawValue }
    #expect(stateMachineCodes == (1...44).filter { $0 != 35 && $0 != 41 })
    #expect(ErrorCode.timedOut.rawValue == 102 && ErrorCode.fenced.rawValue == 14)
    let unknown = ErrorCode.allCases.filter { $0.execution == .unknown }
    #expect(unknown == [.alreadyAcknowledged, .timedOut, .leadershipLost])
    for code in ErrorCode.allCases { #expect(code.message.count > 15) }
  }

  // Invariants: H4.
  @Test func rejectsTransactionOverNestingLimit() throws {
    var operation = Operation.get(Get(key: [1]))
    for _ in 0..<CommandLimits.nestingDepth {
      operation = .transaction(TransactionOperation(then: [operation]))
    }
    #expect(try Operation(decodingAll: operation.encoded()) == operation)
    let tooDeep = Operation.transaction(TransactionOperation(then: [operation]))
    #expect(throws: WireError.self) { try Operation(decodingAll: tooDeep.encoded()) }
  }

  // Invariants: H4.
  @Test(arguments: [UInt8(5), 6])
  func rejectsHugeElementCountWithoutAllocating(kind: UInt8) {
    var bytes: [UInt8] = [0, 0, kind == 5 ? 8 : 33]
    bytes += [0xFF, 0xFF, 0xFF, 0xFF]
    #expect(throws: WireError.self) { try Reply(decodingAll: bytes) }
  }
}

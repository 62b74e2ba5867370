import RoostBase
import RoostEtcd
import TestSupport
import Testing

/// The server's side of HTTP/2, frame by frame.
@Suite struct HTTP2Tests {
  typealias Client = HTTP2Client

  @Test func settingsAreSentAtOnceAndAcknowledged() {
    var client = Client(greets: false)
    client.receive(HTTP2Connection.preface)
    #expect(client.sent() == ["0 settings 24", "0 room 0.63.0.1"])
    client.receive(Client.frame(4, [0, 9, 0, 0, 0, 1]))
    #expect(client.sent() == ["0 settings 0 end"])
  }

  @Test func aRequestIsToldAndItsResponseSent() {
    var client = Client()
    client.receive(
      Client.request(1, hasBody: true) + Client.frame(0, flags: 1, stream: 1, [1, 2, 3])
    )
    #expect(client.takenEvents() == ["1 begins with 3 fields", "1 sends 3 and ends"])
    client.connection.begin(1, with: [0x88], into: &client.outbox)
    client.connection.send([7, 7], on: 1, into: &client.outbox)
    client.connection.end(1, with: [0x88], into: &client.outbox)
    #expect(client.sent() == ["1 headers 1", "1 data 2", "1 headers 1 end"])
    #expect(client.connection.streamCount == 0)
  }

  @Test func aResponseWaitsForRoomAndOthersDoNotWaitForIt() {
    var client = Client()
    client.receive(Client.request(1) + Client.request(3))
    let long = [UInt8](repeating: 1, count: 65_000)
    client.connection.send(long, on: 1, into: &client.outbox)
    client.connection.send(long, on: 1, into: &client.outbox)
    client.connection.end(1, with: [0x88], into: &client.outbox)
    let frames = client.sent()
    let lengths: [Int] = frames.compactMap { Int($0.split(separator: " ")[2]) }
    let total = lengths.reduce(0, +)
    #expect(total == 65_535)
    // Room on the connection alone: the other response gets it.
    client.receive(Client.frame(8, Client.number(100_000)))
    client.connection.send([5], on: 3, into: &client.outbox)
    #expect(client.sent() == ["3 data 1"])
    client.receive(Client.frame(8, stream: 1, Client.number(100_000)))
    let rest = client.sent()
    #expect(rest.last == "1 headers 1 end")
    #expect(client.connection.pendingByteCount == 0)
  }

  @Test func aWholeResponseLeavesAtOnceOrWaitsForRoom() {
    var client = Client()
    client.receive(Client.request(1) + Client.request(3))
    client.connection.respond(1, with: [0x88], [1, 2], [0x80], into: &client.outbox)
    #expect(client.sent() == ["1 headers 1", "1 data 2", "1 headers 1 end"])
    let long = [UInt8](repeating: 1, count: 65_534)
    client.connection.respond(3, with: [0x88], long, [0x80], into: &client.outbox)
    let frames = ["3 data 16384", "3 data 16384", "3 data 16384", "3 data 16381"]
    #expect(client.sent() == ["3 headers 1"] + frames)
    client.receive(Client.frame(8, Client.number(10)))
    #expect(client.sent() == ["3 data 1", "3 headers 1 end"])
    #expect(client.connection.streamCount == 0)
  }

  @Test func aClientMayChangeItsWindowsInMidStream() {
    var client = Client()
    client.receive(Client.frame(8, Client.number(1 << 20)) + Client.request(1))
    client.connection.send([UInt8](repeating: 1, count: 65_535), on: 1, into: &client.outbox)
    _ = client.sent()
    // Smaller: 65 435 bytes too many are on their way. Larger again: there is room for 65.
    client.receive(Client.frame(4, [0, 4] + Client.number(100)))
    client.connection.send([UInt8](repeating: 1, count: 100), on: 1, into: &client.outbox)
    #expect(client.sent() == ["0 settings 0 end"])
    client.receive(Client.frame(4, [0, 4] + Client.number(65_600)))
    #expect(client.sent() == ["0 settings 0 end", "1 data 65"])
  }

  @Test func aClientThatSendsMuchIsGivenRoom() {
    var client = Client()
    client.receive(Client.request(1, hasBody: true))
    let frame = Client.frame(0, stream: 1, [UInt8](repeating: 1, count: 16_384))
    for _ in 0..<1024 { client.receive(frame) }
    #expect(client.connection.failure == nil)
    #expect(client.takenEvents().count == 1025)
    #expect(client.sent().count { $0.hasPrefix("1 room") } == 32)
  }

  // Invariants: I9.
  @Test func whoSendsMoreThanThereIsRoomForIsRefused() {
    var limits = HTTP2Limits()
    limits.streamWindow = 10
    var client = Client(limits)
    client.receive(Client.request(1, hasBody: true))
    client.receive(Client.frame(0, stream: 1, [UInt8](repeating: 1, count: 11)))
    #expect(client.connection.failure == .flowControl)
    #expect(client.sent() == ["0 farewell 0.0.0.1.0.0.0.3"])
  }

  @Test func pingsAreAnsweredAheadOfWhatWaits() {
    var client = Client()
    client.receive(Client.request(1))
    client.connection.send([UInt8](repeating: 1, count: 90_000), on: 1, into: &client.outbox)
    _ = client.sent()
    client.receive(Client.frame(6, [1, 2, 3, 4, 5, 6, 7, 8]))
    #expect(client.sent() == ["0 ping 1.2.3.4.5.6.7.8 end"])
  }

  @Test func headersMayComeInPieces() {
    var client = Client()
    client.receive(
      Client.frame(1, flags: 0, stream: 1, [0x83]) + Client.frame(9, flags: 0, stream: 1, [0x86])
    )
    client.receive(Client.frame(9, flags: 4, stream: 1, [0x84]))
    #expect(client.takenEvents() == ["1 begins with 3 fields"])
    client.receive(
      Client.frame(1, flags: 0, stream: 3, [0x83]) + Client.frame(6, [1, 2, 3, 4, 5, 6, 7, 8])
    )
    #expect(client.connection.failure == .protocol)
  }

  @Test func paddingAndPriorityArePassedOver() {
    var client = Client()
    client.receive(Client.frame(1, flags: 0x2C, stream: 1, [2, 0, 0, 0, 0, 9, 0x83, 0, 0]))
    client.receive(Client.frame(0, flags: 9, stream: 1, [1, 42, 0]))
    #expect(client.takenEvents() == ["1 begins with 1 fields", "1 sends 1 and ends"])
  }

  @Test func tooManyRequestsAtOnceAreRefusedAndMayBeSentAgain() {
    var limits = HTTP2Limits()
    limits.streams = 2
    var client = Client(limits)
    client.receive(Client.request(1) + Client.request(3) + Client.request(5))
    #expect(client.sent() == ["5 reset 0.0.0.7"])
    client.receive(Client.frame(3, stream: 1, Client.number(8)) + Client.request(7))
    #expect(
      client.takenEvents().suffix(2) == ["1 is cancelled", "7 begins with 3 fields and ends"]
    )
  }

  // Invariants: I9.
  @Test(arguments: [
    Client.frame(6, [1, 2, 3, 4, 5, 6, 7, 8]), Client.frame(4), Client.frame(77),
    Client.frame(2, stream: 1, [0, 0, 0, 0, 0]),
  ])
  func aFloodOfIdleFramesEndsTheConnection(frame: [UInt8]) {
    var limits = HTTP2Limits()
    limits.idleFrames = 50
    var client = Client(limits)
    for _ in 0..<20 {
      client.now = client.now.advanced(by: .seconds(1))
      for _ in 0..<45 { client.receive(frame) }
    }
    #expect(client.connection.failure == nil)
    for _ in 0..<10 { client.receive(frame) }
    #expect(client.connection.failure == .enhanceYourCalm)
  }

  // Invariants: I9.
  @Test func requestsThatAreResetAtOnceCountAsAFlood() {
    var limits = HTTP2Limits()
    limits.idleFrames = 50
    var client = Client(limits)
    for number in 0..<60 {
      let stream = UInt32(2 * number + 1)
      client.receive(Client.request(stream) + Client.frame(3, stream: stream, Client.number(8)))
    }
    #expect(client.connection.failure == .enhanceYourCalm)
  }

  /// A new window is worked into each open request, so it costs more where there are many.
  // Invariants: I9.
  @Test func newWindowsCountForMoreWithManyRequests() {
    var limits = HTTP2Limits()
    limits.idleFrames = 50
    func frames(requests: UInt32) -> Int {
      var client = Client(limits)
      for number in 0..<requests { client.receive(Client.request(2 * number + 1, hasBody: true)) }
      var count = 0
      while client.connection.failure == nil, count < 1000 {
        client.receive(Client.frame(4, [0, 4] + Client.number(UInt32(1000 + count))))
        count += 1
      }
      #expect(client.connection.failure == .enhanceYourCalm)
      return count
    }
    #expect(frames(requests: 1) == 50)
    #expect(frames(requests: 640) == 5)
  }

  // Invariants: I9.
  @Test func endlessHeadersEndTheConnection() {
    var client = Client()
    client.receive(Client.frame(1, flags: 0, stream: 1, [0x83]))
    for _ in 0..<5 {
      client.receive(Client.frame(9, flags: 0, stream: 1, [UInt8](repeating: 0x83, count: 16_000)))
    }
    #expect(client.connection.failure == .enhanceYourCalm)
  }

  @Test func afterAFarewellOpenRequestsEndWell() {
    var client = Client()
    client.receive(Client.request(1))
    client.connection.beginGracefulShutdown(into: &client.outbox)
    #expect(client.sent() == ["0 farewell 0.0.0.1.0.0.0.0"])
    client.receive(Client.request(3) + Client.frame(0, flags: 1, stream: 3, [1]))
    client.connection.end(1, with: [0x88], into: &client.outbox)
    #expect(client.sent() == ["1 headers 1 end"])
    #expect(client.takenEvents() == ["1 begins with 3 fields and ends"])
    #expect(client.connection.failure == nil)
  }

  @Test(arguments: [
    (Client.frame(0, stream: 0, [1]), HTTP2Error.protocol),
    (Client.frame(0, stream: 9, [1]), .protocol), (Client.request(2), .protocol),
    (Client.frame(8, Client.number(0)), .protocol), (Client.frame(6, [1]), .frameSize),
    (Client.frame(8, Client.number(0x7FFF_FFFF)), .flowControl),
    (Client.frame(4, [0, 4] + Client.number(.max)), .flowControl),
    (Client.frame(1, flags: 4, stream: 1, [0xFF]), .compression),
    (Client.frame(5, stream: 1, [0, 0, 0, 2]), .protocol),
    (Client.frame(0, stream: 1, [UInt8](repeating: 0, count: 16_385)), .frameSize),
  ])
  func whatBreaksTheProtocolEndsTheConnection(frame: [UInt8], error: HTTP2Error) {
    var client = Client()
    client.receive(frame)
    #expect(client.connection.failure == error)
    client.receive(Client.request(1))
    #expect(client.events.isEmpty)
  }

  // MARK: Laws

  private static let conversation: [UInt8] =
    HTTP2Connection.preface + Client.frame(4, [0, 4] + Client.number(70_000))
    + Client.request(1, hasBody: true) + Client.frame(0, stream: 1, [0, 0, 0, 0, 1])
    + Client.frame(6, [1, 2, 3, 4, 5, 6, 7, 8]) + Client.frame(0, flags: 1, stream: 1, [7])
    + Client.frame(8, Client.number(1000)) + Client.request(3)
    + Client.frame(3, stream: 3, Client.number(8))

  // Invariants: I7.
  @Test func whereBytesAreCutDoesNotMatter() {
    var whole = Client(greets: false)
    whole.receive(Self.conversation)
    let (events, frames) = (whole.takenEvents(), whole.sent())
    #expect(events.count == 5)
    for cut in 1..<Self.conversation.count {
      var client = Client(greets: false)
      client.receive(Array(Self.conversation[..<cut]))
      client.receive(Array(Self.conversation[cut...]))
      #expect(client.takenEvents() == events, "cut at \(cut)")
      #expect(client.sent() == frames, "cut at \(cut)")
    }
  }

  // Invariants: I9.
  @Test func noFlippedBitTraps() {
    Laws.flipEveryBit(of: Self.conversation) { flipped, _ in
      var client = Client(greets: false)
      client.receive(flipped)
      client.connection.send([1, 2, 3], on: 1, into: &client.outbox)
      #expect(!client.sent().isEmpty || client.connection.failure == nil)
    }
  }
}

import RoostBase
import RoostEtcd
import TestSupport
import Testing

/// Frame-level tests for the HTTP/2 server connection.
@Suite struct HTTP2Tests {
  typealias Client = HTTP2Client

  @Test func sendsInitialSettingsAndAcknowledgesClientSettings() {
    var client = Client(performsHandshake: false)
    client.send(HTTP2Connection.preface)
    #expect(client.takeFrames() == ["0 settings 24", "0 window_update 0.63.0.1"])
    client.send(Client.frame(4, [0, 9, 0, 0, 0, 1]))
    #expect(client.takeFrames() == ["0 settings 0 end"])
  }

  @Test func deliversRequestAndSendsResponse() {
    var client = Client()
    client.send(
      Client.request(1, hasBody: true) + Client.frame(0, flags: 1, stream: 1, [1, 2, 3])
    )
    #expect(client.takeEvents() == ["1 begins with 3 fields", "1 sends 3 and ends"])
    client.connection.begin(1, with: [0x88], into: &client.outbox)
    client.connection.send([7, 7], on: 1, into: &client.outbox)
    client.connection.end(1, with: [0x88], into: &client.outbox)
    #expect(client.takeFrames() == ["1 headers 1", "1 data 2", "1 headers 1 end"])
    #expect(client.connection.streamCount == 0)
  }

  @Test func flowControlledStreamDoesNotBlockOtherStreams() {
    var client = Client()
    client.send(Client.request(1) + Client.request(3))
    let largeBody = [UInt8](repeating: 1, count: 65_000)
    client.connection.send(largeBody, on: 1, into: &client.outbox)
    client.connection.send(largeBody, on: 1, into: &client.outbox)
    client.connection.end(1, with: [0x88], into: &client.outbox)
    let frames = client.takeFrames()
    let lengths: [Int] = frames.compactMap { Int($0.split(separator: " ")[2]) }
    let total = lengths.reduce(0, +)
    #expect(total == 65_535)
    // Open only the connection window. Stream 1 stays blocked, but stream 3 can send.
    client.send(Client.frame(8, Client.bigEndianBytes(100_000)))
    client.connection.send([5], on: 3, into: &client.outbox)
    #expect(client.takeFrames() == ["3 data 1"])
    client.send(Client.frame(8, stream: 1, Client.bigEndianBytes(100_000)))
    let remainingFrames = client.takeFrames()
    #expect(remainingFrames.last == "1 headers 1 end")
    #expect(client.connection.pendingByteCount == 0)
  }

  @Test func unaryResponseRespectsSendWindow() {
    var client = Client()
    client.send(Client.request(1) + Client.request(3))
    client.connection.respond(1, with: [0x88], [1, 2], [0x80], into: &client.outbox)
    #expect(client.takeFrames() == ["1 headers 1", "1 data 2", "1 headers 1 end"])
    let largeBody = [UInt8](repeating: 1, count: 65_534)
    client.connection.respond(3, with: [0x88], largeBody, [0x80], into: &client.outbox)
    let frames = ["3 data 16384", "3 data 16384", "3 data 16384", "3 data 16381"]
    #expect(client.takeFrames() == ["3 headers 1"] + frames)
    client.send(Client.frame(8, Client.bigEndianBytes(10)))
    #expect(client.takeFrames() == ["3 data 1", "3 headers 1 end"])
    #expect(client.connection.streamCount == 0)
  }

  @Test func initialWindowChangeAppliesToOpenStreams() {
    var client = Client()
    client.send(Client.frame(8, Client.bigEndianBytes(1 << 20)) + Client.request(1))
    client.connection.send([UInt8](repeating: 1, count: 65_535), on: 1, into: &client.outbox)
    _ = client.takeFrames()
    // The stream has already sent 65,535 bytes, so an initial window of 100 bytes makes its window
    // -65,435. Raising the initial window to 65,600 then lets the stream send 65 bytes.
    client.send(Client.frame(4, [0, 4] + Client.bigEndianBytes(100)))
    client.connection.send([UInt8](repeating: 1, count: 100), on: 1, into: &client.outbox)
    #expect(client.takeFrames() == ["0 settings 0 end"])
    client.send(Client.frame(4, [0, 4] + Client.bigEndianBytes(65_600)))
    #expect(client.takeFrames() == ["0 settings 0 end", "1 data 65"])
  }

  @Test func sendsWindowUpdatesForLargeRequestBody() {
    var client = Client()
    client.send(Client.request(1, hasBody: true))
    let frame = Client.frame(0, stream: 1, [UInt8](repeating: 1, count: 16_384))
    for _ in 0..<1024 { client.send(frame) }
    client.connection.openReceiveWindow(of: 1, to: 1 << 16, into: &client.outbox)
    #expect(client.connection.failure == nil)
    #expect(client.takeEvents().count == 1025)
    let frames = client.takeFrames()
    #expect(frames.count { $0.hasPrefix("0 window_update") } == 8)
    #expect(frames.filter { $0.hasPrefix("1 ") } == ["1 window_update 1.0.192.0"])
  }

  // Invariants: I9.
  @Test func rejectsDataExceedingReceiveWindow() {
    var client = Client()
    client.connection.withholdReceiveWindow(true, into: &client.outbox)
    client.send(Client.request(1, hasBody: true))
    let frame = Client.frame(0, stream: 1, [UInt8](repeating: 1, count: 16_384))
    for _ in 0..<256 { client.send(frame) }
    #expect(client.connection.failure == nil)
    client.send(Client.frame(0, stream: 1, [1]))
    #expect(client.connection.failure == .flowControl)
    #expect(client.takeFrames() == ["0 goaway 0.0.0.1.0.0.0.3"])
  }

  @Test func acknowledgesPingAheadOfBufferedData() {
    var client = Client()
    client.send(Client.request(1))
    client.connection.send([UInt8](repeating: 1, count: 90_000), on: 1, into: &client.outbox)
    _ = client.takeFrames()
    client.send(Client.frame(6, [1, 2, 3, 4, 5, 6, 7, 8]))
    #expect(client.takeFrames() == ["0 ping 1.2.3.4.5.6.7.8 end"])
  }

  @Test func reassemblesHeadersFromContinuationFrames() {
    var client = Client()
    client.send(
      Client.frame(1, flags: 0, stream: 1, [0x83]) + Client.frame(9, flags: 0, stream: 1, [0x86])
    )
    client.send(Client.frame(9, flags: 4, stream: 1, [0x84]))
    #expect(client.takeEvents() == ["1 begins with 3 fields"])
    client.send(
      Client.frame(1, flags: 0, stream: 3, [0x83]) + Client.frame(6, [1, 2, 3, 4, 5, 6, 7, 8])
    )
    #expect(client.connection.failure == .protocol)
  }

  @Test func skipsPaddingAndPriorityFields() {
    var client = Client()
    client.send(Client.frame(1, flags: 0x2C, stream: 1, [2, 0, 0, 0, 0, 9, 0x83, 0, 0]))
    client.send(Client.frame(0, flags: 9, stream: 1, [1, 42, 0]))
    #expect(client.takeEvents() == ["1 begins with 1 fields", "1 sends 1 and ends"])
  }

  @Test func refusesStreamsOverConcurrencyLimit() {
    var limits = HTTP2Limits()
    limits.maxConcurrentStreams = 2
    var client = Client(limits)
    client.send(Client.request(1) + Client.request(3) + Client.request(5))
    #expect(client.takeFrames() == ["5 reset 0.0.0.7"])
    client.send(Client.frame(3, stream: 1, Client.bigEndianBytes(8)) + Client.request(7))
    #expect(
      client.takeEvents().suffix(2) == ["1 is cancelled", "7 begins with 3 fields and ends"]
    )
  }

  // Invariants: I9.
  @Test(arguments: [
    Client.frame(6, [1, 2, 3, 4, 5, 6, 7, 8]), Client.frame(4), Client.frame(77),
    Client.frame(2, stream: 1, [0, 0, 0, 0, 0]),
  ])
  func controlFrameFloodClosesConnection(frame: [UInt8]) {
    var limits = HTTP2Limits()
    limits.overheadFramesPerSecond = 50
    var client = Client(limits)
    for _ in 0..<20 {
      client.now = client.now.advanced(by: .seconds(1))
      for _ in 0..<45 { client.send(frame) }
    }
    #expect(client.connection.failure == nil)
    for _ in 0..<10 { client.send(frame) }
    #expect(client.connection.failure == .enhanceYourCalm)
  }

  // Invariants: I9.
  @Test func rapidResetFloodClosesConnection() {
    var limits = HTTP2Limits()
    limits.overheadFramesPerSecond = 50
    var client = Client(limits)
    for index in 0..<60 {
      let stream = UInt32(2 * index + 1)
      client.send(
        Client.request(stream) + Client.frame(3, stream: stream, Client.bigEndianBytes(8))
      )
    }
    #expect(client.connection.failure == .enhanceYourCalm)
  }

  /// Changing the initial window updates every open stream, so its cost grows with the stream
  /// count.
  // Invariants: I9.
  @Test func windowResizeCostScalesWithStreamCount() {
    var limits = HTTP2Limits()
    limits.overheadFramesPerSecond = 50
    func framesUntilFailure(streamCount: UInt32) -> Int {
      var client = Client(limits)
      for index in 0..<streamCount { client.send(Client.request(2 * index + 1, hasBody: true)) }
      var count = 0
      while client.connection.failure == nil, count < 1000 {
        client.send(Client.frame(4, [0, 4] + Client.bigEndianBytes(UInt32(1000 + count))))
        count += 1
      }
      #expect(client.connection.failure == .enhanceYourCalm)
      return count
    }
    #expect(framesUntilFailure(streamCount: 1) == 50)
    #expect(framesUntilFailure(streamCount: 640) == 5)
  }

  // Invariants: I9.
  @Test func continuationFloodClosesConnection() {
    var client = Client()
    client.send(Client.frame(1, flags: 0, stream: 1, [0x83]))
    for _ in 0..<5 {
      client.send(Client.frame(9, flags: 0, stream: 1, [UInt8](repeating: 0x83, count: 16_000)))
    }
    #expect(client.connection.failure == .enhanceYourCalm)
  }

  @Test func openStreamsCompleteAfterGoAway() {
    var client = Client()
    client.send(Client.request(1))
    client.connection.beginGracefulShutdown(into: &client.outbox)
    #expect(client.takeFrames().first == "0 goaway 127.255.255.255.0.0.0.0")
    client.connection.end(1, with: [0x88], into: &client.outbox)
    #expect(client.takeFrames() == ["1 headers 1 end"])
    #expect(client.takeEvents() == ["1 begins with 3 fields and ends"])
    #expect(client.connection.failure == nil)
  }

  @Test(arguments: [
    (Client.frame(0, stream: 0, [1]), HTTP2Error.protocol),
    (Client.frame(0, stream: 9, [1]), .protocol), (Client.request(2), .protocol),
    (Client.frame(8, Client.bigEndianBytes(0)), .protocol), (Client.frame(6, [1]), .frameSize),
    (Client.frame(8, Client.bigEndianBytes(0x7FFF_FFFF)), .flowControl),
    (Client.frame(4, [0, 4] + Client.bigEndianBytes(.max)), .flowControl),
    (Client.frame(1, flags: 4, stream: 1, [0xFF]), .compression),
    (Client.frame(5, stream: 1, [0, 0, 0, 2]), .protocol),
    (Client.frame(0, stream: 1, [UInt8](repeating: 0, count: 16_385)), .frameSize),
  ])
  func protocolViolationClosesConnection(frame: [UInt8], error: HTTP2Error) {
    var client = Client()
    client.send(frame)
    #expect(client.connection.failure == error)
    client.send(Client.request(1))
    #expect(client.events.isEmpty)
  }

  // MARK: Property tests

  private static let sampleInput: [UInt8] =
    HTTP2Connection.preface + Client.frame(4, [0, 4] + Client.bigEndianBytes(70_000))
    + Client.request(1, hasBody: true) + Client.frame(0, stream: 1, [0, 0, 0, 0, 1])
    + Client.frame(6, [1, 2, 3, 4, 5, 6, 7, 8]) + Client.frame(0, flags: 1, stream: 1, [7])
    + Client.frame(8, Client.bigEndianBytes(1000)) + Client.request(3)
    + Client.frame(3, stream: 3, Client.bigEndianBytes(8))

  // Invariants: I7.
  @Test func parsesInputSplitAtAnyOffset() {
    var baseline = Client(performsHandshake: false)
    baseline.send(Self.sampleInput)
    let events = baseline.takeEvents()
    let frames = baseline.takeFrames()
    #expect(events.count == 5)
    for splitOffset in 1..<Self.sampleInput.count {
      var client = Client(performsHandshake: false)
      client.send(Array(Self.sampleInput[..<splitOffset]))
      client.send(Array(Self.sampleInput[splitOffset...]))
      #expect(client.takeEvents() == events, "split at offset \(splitOffset)")
      #expect(client.takeFrames() == frames, "split at offset \(splitOffset)")
    }
  }

  // Invariants: I9.
  @Test func bitFlipsDoNotCrashConnection() {
    EncodingChecks.flipEveryBit(of: Self.sampleInput) { flipped, _ in
      var client = Client(performsHandshake: false)
      client.send(flipped)
      client.connection.send([1, 2, 3], on: 1, into: &client.outbox)
      #expect(!client.takeFrames().isEmpty || client.connection.failure == nil)
    }
  }
}

import RoostBase
import RoostWire
import Testing

@testable import kvbench

/// Checks the benchmark's encoded requests against each system's wire format.
@Suite struct EncodingTests {
  /// Returns the bytes of one request, encoded on a closed connection that `configure` sets up.
  private static func encodedRequest(
    _ system: System,
    _ work: Work,
    _ extraArguments: [String] = [],
    configure: (BenchConnection) throws -> Void = { _ in }
  ) throws -> [UInt8] {
    let arguments = ["--system", system.rawValue, "--endpoints", "127.0.0.1:1"]
    let sizes = ["--key-bytes", "8", "--value-bytes", "0"]
    let load = try Load(try LoadOptions(.put, parsing: arguments + sizes + extraArguments))
    load.addConnections(1, to: load.options.endpoints)
    let connection = load.connections[0]
    try configure(connection)
    load.slots[0].work = work
    load.slots[0].key = 42
    try connection.send(0)
    return try connection.output.withBytes { bytes throws(LoadError) in bytes.copied() }
  }

  @Test func putMatchesWireEncoding() throws {
    let bytes = try Self.encodedRequest(.roost, .put) {
      ($0 as? RoostConnection)?.session = SessionID(7)
    }
    let identity = RequestIdentity.session(
      SessionID(7),
      SequenceNumber(1),
      firstIncomplete: SequenceNumber(1)
    )
    let put = Put(key: Array("k0000042".utf8), value: [])
    var expected: [UInt8] = []
    expected.appendFrame(.request, correlationID: 0) {
      Request(identity, .operation(.put(put))).encode(into: &$0)
    }
    #expect(bytes == expected)
  }

  @Test(arguments: [(Work.get, ReadLevel.linearizable), (.staleGet, .serializable)])
  func getMatchesWireEncoding(work: Work, level: ReadLevel) throws {
    let bytes = try Self.encodedRequest(.roost, work)
    var expected: [UInt8] = []
    expected.appendFrame(.query, correlationID: 0) {
      $0.append(level.rawValue)
      Query.get(Get(key: Array("k0000042".utf8))).encode(into: &$0)
    }
    #expect(bytes == expected)
  }

  @Test func encodesLockOperationAsNonblockingAcquire() throws {
    let bytes = try Self.encodedRequest(.roost, .lock) {
      ($0 as? RoostConnection)?.session = SessionID(7)
    }
    var input = bytes.span
    let header = try #require(try FrameHeader.next(in: &input, bodyLimit: 1 << 20))
    #expect(header.kind == .request)
    let request = try Request(decoding: &input)
    guard case .acquire(let acquire) = request.command else {
      Issue.record("expected an acquire, got \(request.command)")
      return
    }
    #expect(acquire.wait == 0 && acquire.targets.count == 1)
  }

  @Test func encodesRedisCommandsAsRESP() throws {
    let put = try Self.encodedRequest(.redis, .put, ["--replicas", "1"])
    #expect(
      String(decoding: put, as: UTF8.self)
        == "*3\r\n$3\r\nSET\r\n$8\r\nk0000042\r\n$0\r\n\r\n"
        + "*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$4\r\n5000\r\n"
    )
    let get = try Self.encodedRequest(.redis, .get)
    #expect(String(decoding: get, as: UTF8.self) == "*2\r\n$3\r\nGET\r\n$8\r\nk0000042\r\n")
  }

  @Test func encodesEtcdPutAsHeadersAndDataFrames() throws {
    let bytes = try Self.encodedRequest(.etcd, .put)
    let text = { (string: String) in [UInt8(string.utf8.count)] + Array(string.utf8) }
    // The method and scheme come from the static table. The other headers are literals with
    // incremental indexing.
    var block: [UInt8] = [0x83, 0x86, 0x44] + text("/etcdserverpb.KV/Put")
    block += [0x41] + text("localhost") + [0x5F] + text("application/grpc")
    block += [0x40] + text("te") + text("trailers")
    // An uncompressed 12-byte message with an 8-byte field 1 and an empty field 2.
    let message: [UInt8] = [0, 0, 0, 0, 12, 0x0A, 8] + Array("k0000042".utf8) + [0x12, 0]
    var expected: [UInt8] = [0, 0, UInt8(block.count), 1, 4, 0, 0, 0, 1] + block
    expected += [0, 0, UInt8(message.count), 0, 1, 0, 0, 0, 1] + message
    #expect(bytes == expected)
  }

  @Test func repeatedHeadersUseDynamicTable() {
    var headers = HeaderBlocks()
    _ = headers.block(path: "/a")
    #expect(headers.block(path: "/a") == [0x83, 0x86, 0xC1, 0xC0, 0xBF, 0xBE])
    // A new path takes the first dynamic index and shifts the older entries up by one.
    #expect(headers.block(path: "/b") == [0x83, 0x86, 0x44, 2, 0x2F, 0x62, 0xC1, 0xC0, 0xBF])
    #expect(headers.block(path: "/a") == [0x83, 0x86, 0xC2, 0xC1, 0xC0, 0xBF])
  }

  @Test func encodesSkeletonPut() throws {
    let bytes = try Self.encodedRequest(.skeleton, .put)
    #expect(
      bytes == [20, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 8, 0, 0, 0] + Array("k0000042".utf8)
    )
  }

  @Test func encodesZooKeeperPutAsSetData() throws {
    let bytes = try Self.encodedRequest(.zookeeper, .put)
    let path = Array("/b/k0000042".utf8)
    var expected: [UInt8] = [0, 0, 0, 31, 0, 0, 0, 1, 0, 0, 0, 5, 0, 0, 0, 11] + path
    expected += [0, 0, 0, 0, 255, 255, 255, 255]
    #expect(bytes == expected)
  }

  @Test func protobufFieldsRoundTrip() {
    var message: [UInt8] = []
    message.append(field: 1, 300)
    message.append(field: 2, Array("ab".utf8))
    #expect(message == [0x08, 0xAC, 0x02, 0x12, 0x02, 0x61, 0x62])
    #expect(ProtobufField.first(1, in: message.span)?.value == 300)
    #expect(ProtobufField.first(2, in: message.span)?.bytes == 5..<7)
    #expect(ProtobufField.first(3, in: message.span) == nil)
    let truncated = Array(message.dropLast())
    #expect(ProtobufField.first(2, in: truncated.span) == nil)
  }
}

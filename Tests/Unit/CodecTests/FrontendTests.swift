import RoostCodec
import Testing

@Suite struct FrontendTests {
  private static let prefixes: [(String, ProtocolSignature?)] = [
    ("", nil), ("*", nil), ("PI", nil), ("PU", nil), ("PRI", nil), ("GET", nil),
    ("GET /", .http), ("POST /", .http), ("PRI ", .etcd), ("\u{16}", .tls),
    ("*1\r\n", .redis), ("PING", .redis), ("x\r\n", .redis), ("a b", .redis),
    ("*x", .unknown), ("a\u{1}b", .unknown), ("\u{1}ab", .unknown),
  ]

  @Test(arguments: prefixes)
  func detectsProtocolFromPrefix(prefix: String, expected: ProtocolSignature?) {
    #expect(ProtocolSignature(detecting: Array(prefix.utf8).span) == expected)
  }

  @Test func detectsNativeProtocol() {
    #expect(ProtocolSignature(detecting: [0x89, 0x52].span) == .native)
  }

  @Test func sharedStateKeepsOneValuePerType() {
    var shared = SharedCodecState()
    shared[Int.self] = 1
    shared[String.self] = "script"
    #expect(shared[Int.self] == 1)
    #expect(shared[String.self] == "script")
  }
}

import RoostPlatform
import Foundation
import TestSupport
import Testing

/// Two sides of TLS that talk in memory: what they agree on, and what each says if they don't.
@Suite(.enabled(if: Authority.absence == nil, "\(Authority.absence ?? "")"))
struct TLSSessionTests {
  /// What one side knows and shows.
  private static func context(
    _ side: TLSContext.Side,
    believes authority: Authority,
    members: Authority? = nil,
    shows identity: Authority.Identity?
  ) throws -> TLSContext {
    let paths = TLSFiles.Paths(
      authority: authority.certificate,
      memberAuthority: members?.certificate,
      identity: identity.map { ($0.certificate, $0.key) }
    )
    return try TLSContext(try TLSFiles(paths), for: side)
  }

  /// A client and a server whose bytes pass through the test.
  private struct Pair {
    let client: TLSSession
    let server: TLSSession
    /// What is on its way to the server, and to the client.
    private var up: [UInt8] = []
    private var down: [UInt8] = []
    private var buffer = [UInt8](repeating: 0, count: 4 * TLSSession.slack)
    private(set) var clientFailure: String?
    private(set) var serverFailure: String?
    private(set) var clientText: [UInt8] = []
    var serverText: [UInt8] = []

    init(_ client: TLSContext, _ server: TLSContext, host: String = "127.0.0.1") throws {
      self.client = try TLSSession(client, to: host)
      self.server = try TLSSession(server)
    }

    mutating func sayAsClient(_ text: [UInt8]) throws {
      try client.seal(text, from: 0, count: text.count, into: &up)
    }

    mutating func sayAsServer(_ text: [UInt8]) throws {
      try server.seal(text, from: 0, count: text.count, into: &down)
    }

    private mutating func hand(
      _ bytes: ArraySlice<UInt8>,
      to side: TLSSession
    ) -> ([UInt8], String?) {
      let start = TLSSession.slack
      buffer.replaceSubrange(start..<(start + bytes.count), with: bytes)
      let (count, failure) = side.open(&buffer, from: start, count: bytes.count)
      return ([UInt8](buffer[..<count]), failure?.reason)
    }

    /// Carries all that either side has to say, in pieces of so many bytes, the first of which is `first` long.
    mutating func talk(pieces: Int = 30_000, first: Int? = nil) throws {
      if !client.isOpen { try client.performHandshake() }
      while true {
        client.drainOutput(into: &up)
        server.drainOutput(into: &down)
        if up.isEmpty, down.isEmpty { return }
        defer { (up, down) = ([], []) }
        for piece in Self.cut(up, pieces, first) where serverFailure == nil {
          let (text, failure) = hand(piece, to: server)
          serverText += text
          serverFailure = failure
        }
        for piece in Self.cut(down, pieces, first) where clientFailure == nil {
          let (text, failure) = hand(piece, to: client)
          clientText += text
          clientFailure = failure
        }
      }
    }

    private static func cut(_ bytes: [UInt8], _ pieces: Int, _ first: Int?) -> [ArraySlice<UInt8>] {
      var rest = bytes[...]
      var found: [ArraySlice<UInt8>] = []
      if let first {
        found.append(rest.prefix(first))
        rest = rest.dropFirst(first)
      }
      while !rest.isEmpty {
        found.append(rest.prefix(pieces))
        rest = rest.dropFirst(pieces)
      }
      return found.filter { !$0.isEmpty }
    }
  }

  private static let anyClient = TLSContext.Side.accepting(clientsNeedCertificate: false)

  @Test func recordsMayBeCutAtEveryByte() throws {
    let authority = try Authority()
    let node = try authority.identity("node")
    let server = try Self.context(Self.anyClient, believes: authority, shows: node)
    let client = try Self.context(.dialing, believes: authority, shows: node)
    // Three records, the last one short.
    let text = (0..<40_000).map { UInt8(truncatingIfNeeded: $0 &* 31) }
    var bytewise = try Pair(client, server)
    try bytewise.talk(pieces: 1)
    #expect(bytewise.client.isOpen && bytewise.server.isOpen)
    try bytewise.sayAsClient(text)
    try bytewise.sayAsServer(text)
    try bytewise.talk(pieces: 1)
    #expect(bytewise.serverText == text && bytewise.clientText == text)
    var pair = try Pair(client, server)
    try pair.talk()
    for first in 1...60 {
      // Two records of 25 bytes.
      try pair.sayAsClient([1, 2, 3])
      try pair.sayAsClient([4, 5, 6])
      try pair.talk(first: first)
      #expect(pair.serverText == [1, 2, 3, 4, 5, 6], "cut behind \(first)")
      pair.serverText = []
    }
  }

  @Test func eachSideLearnsWhoTheOtherIs() throws {
    let (authority, members) = (try Authority(), try Authority(named: "members"))
    let node = try members.identity(
      "node 1",
      hosts: ["IP:127.0.0.1", "DNS:KV.example.org", "IP:::1"]
    )
    let user = try authority.identity("billing", hosts: ["IP:127.0.0.1"])
    let server = try Self.context(
      Self.anyClient,
      believes: authority,
      members: members,
      shows: node
    )
    let trusting = { try Self.context(.dialing, believes: members, shows: $0) }
    var pair = try Pair(trusting(user), server)
    try pair.talk()
    let seen = pair.server.peer()
    #expect(seen.certificate?.commonName == "billing")
    #expect(!seen.mayBeMember, "another authority signs members'")
    #expect(pair.client.peer().certificate?.hosts == ["127.0.0.1", "kv.example.org", "::1"])
    pair = try Pair(trusting(node), server)
    try pair.talk()
    #expect(pair.server.peer().mayBeMember)
    pair = try Pair(trusting(nil), server)
    try pair.talk()
    #expect(pair.server.isOpen && pair.server.peer().certificate == nil)
  }

  @Test func aClientsUseMakesNoMember() throws {
    let authority = try Authority()
    let node = try authority.identity("node")
    let user = try authority.identity("billing", uses: "clientAuth")
    let server = try Self.context(Self.anyClient, believes: authority, shows: node)
    var pair = try Pair(try Self.context(.dialing, believes: authority, shows: user), server)
    try pair.talk()
    #expect(pair.server.peer().certificate?.commonName == "billing")
    #expect(!pair.server.peer().mayBeMember)
  }

  /// What the client and the server say of a connection that does not come about.
  private static func failures(
    of client: TLSContext,
    with server: TLSContext,
    at host: String = "127.0.0.1"
  ) throws -> (client: String?, server: String?) {
    var pair = try Pair(client, server, host: host)
    try pair.talk()
    return (pair.clientFailure, pair.serverFailure)
  }

  // Invariants: I12.
  @Test func whoDialsChecksTheServer() throws {
    let (authority, stranger) = (try Authority(), try Authority(named: "stranger"))
    let node = try authority.identity("node", hosts: ["IP:10.0.4.12", "DNS:*.example.org"])
    let server = try Self.context(Self.anyClient, believes: authority, shows: node)
    let client = try Self.context(.dialing, believes: authority, shows: nil)
    for host in ["10.0.4.12", "db.example.org"] {
      let failures = try Self.failures(of: client, with: server, at: host)
      #expect(failures.client == nil && failures.server == nil, "\(host)")
    }
    for host in ["10.0.4.13", "example.org", "a.b.example.org", "node"] {
      let failures = try Self.failures(of: client, with: server, at: host)
      #expect(
        failures.client == "its certificate is valid for 10.0.4.12, *.example.org, not for \(host)"
      )
      #expect(failures.server == "it refuses this side's certificate, and its log says why")
    }
    let mistaken = try Self.context(.dialing, believes: stranger, shows: nil)
    let failures = try Self.failures(of: mistaken, with: server, at: "10.0.4.12")
    #expect(
      failures.client
        == "its certificate is signed by somebody whom this side does not know ('test authority')"
    )
    #expect(failures.server == "it does not know who has signed this side's certificate")
  }

  // Invariants: I13.
  @Test func aServerChecksWhoDials() throws {
    let (authority, stranger) = (try Authority(), try Authority(named: "stranger"))
    let node = try authority.identity("node")
    let server = try Self.context(
      .accepting(clientsNeedCertificate: true),
      believes: authority,
      shows: node
    )
    func failures(_ identity: Authority.Identity?) throws -> (client: String?, server: String?) {
      try Self.failures(
        of: try Self.context(.dialing, believes: authority, shows: identity),
        with: server
      )
    }
    var found = try failures(nil)
    #expect(found.client == "it wants a certificate: say --tls-certificate and --tls-key")
    #expect(found.server == "it has shown no certificate, and --tls-clients require asks for one")
    found = try failures(try authority.identity("old", days: -1))
    #expect(found.client == "it says that this side's certificate has expired")
    #expect(found.server?.hasPrefix("its certificate has expired on 20") == true)
    found = try failures(try stranger.identity("billing"))
    #expect(found.client == "it does not know who has signed this side's certificate")
    #expect(found.server?.hasSuffix("whom this side does not know ('stranger')") == true)
    found = try failures(try authority.identity("web", uses: "serverAuth"))
    #expect(
      found.server == "its certificate may not serve as a client's (extended key usage)"
    )
  }

  /// One refused certificate once made the next reads of healthy connections fail.
  @Test func aRefusedConnectionHarmsNoOther() throws {
    let (authority, stranger) = (try Authority(), try Authority(named: "stranger"))
    let node = try authority.identity("node")
    let server = try Self.context(Self.anyClient, believes: authority, shows: node)
    var healthy = try Pair(try Self.context(.dialing, believes: authority, shows: nil), server)
    try healthy.talk()
    let mistaken = try Self.context(.dialing, believes: stranger, shows: nil)
    #expect(try Self.failures(of: mistaken, with: server).client != nil)
    try healthy.sayAsClient([1])
    try healthy.talk()
    #expect(healthy.serverText == [1] && healthy.serverFailure == nil)
  }

  @Test func whoSpeaksNoTLSIsKnownForIt() throws {
    let authority = try Authority()
    let client = try Self.context(.dialing, believes: authority, shows: nil)
    let session = try TLSSession(client, to: "127.0.0.1")
    try session.performHandshake()
    var buffer = [UInt8](repeating: 0, count: 2 * TLSSession.slack)
    buffer.replaceSubrange(TLSSession.slack..<(TLSSession.slack + 4), with: Array("HTTP".utf8))
    let failure = session.open(&buffer, from: TLSSession.slack, count: 4).failure
    #expect(failure?.isWithoutTLS == true)
    #expect(failure?.reason.contains("leave the --tls options out") == true)
  }

  // MARK: Files

  private static func complaint(_ body: () throws -> TLSContext) -> String {
    do {
      _ = try body()
      return "none"
    } catch {
      return "\(error)"
    }
  }

  @Test func filesThatCantBeUsedAreNamed() throws {
    let authority = try Authority()
    let (one, other) = (try authority.identity("one"), try authority.identity("other"))
    func complaint(
      _ certificate: String,
      _ key: String,
      side: TLSContext.Side = Self.anyClient
    ) -> String {
      let identity = Authority.Identity(certificate: certificate, key: key)
      return Self.complaint { try Self.context(side, believes: authority, shows: identity) }
    }
    #expect(complaint(one.certificate, one.key) == "none")
    #expect(
      complaint(one.certificate, other.key)
        == "the key in \(other.key) belongs to another certificate than the one in \(one.certificate)"
    )
    #expect(complaint(one.key, one.key).hasPrefix("\(one.key) holds no certificate"))
    try setMode(0o600, of: one.certificate)
    #expect(
      complaint(one.certificate, one.certificate).hasPrefix("\(one.certificate) holds no key")
    )
    #expect(complaint("/tmp/no-such", one.key) == "/tmp/no-such: No such file or directory")
    let old = try authority.identity("old", days: -1)
    #expect(complaint(old.certificate, old.key).contains("its certificate has expired on 20"))
    let web = try authority.identity("web", uses: "serverAuth")
    #expect(complaint(web.certificate, web.key).contains("may not serve as a client's"))
  }

  @Test func aKeyThatIsNoSecretOrHasAPassphraseIsRefused() throws {
    let authority = try Authority()
    let node = try authority.identity("node")
    func complaint(_ key: String) -> String {
      let identity = Authority.Identity(certificate: node.certificate, key: key)
      return Self.complaint {
        try Self.context(Self.anyClient, believes: authority, shows: identity)
      }
    }
    try authority.run([
      "pkey", "-in", "node.key", "-aes256", "-passout", "pass:x", "-out", "safe.key",
    ])
    let safe = authority.folder + "/safe.key"
    #expect(complaint(safe).hasPrefix("the key in \(safe) has a passphrase"))
    try setMode(0o640, of: node.key)
    #expect(complaint(node.key) == "none")
    try setMode(0o644, of: node.key)
    #expect(
      complaint(node.key)
        == "every user may read the key in \(node.key); say: chmod o-rwx \(node.key)"
    )
  }

  private func setMode(_ mode: Int, of path: String) throws {
    try FileManager.default.setAttributes([.posixPermissions: mode], ofItemAtPath: path)
  }
}

/// Where there is no library the reason must be told, and what helps.
@Suite struct TLSLibraryTests {
  @Test func aMissingLibraryIsNamed() {
    let error = #expect(throws: TLSError.self) { _ = try TLSLibrary("libssl.so.of-nobody") }
    let text = error?.description ?? ""
    #expect(text.contains("this system has no OpenSSL 3 (libssl.so.of-nobody: cannot open"))
    #expect(text.contains("apt-get install libssl3"))
  }
}

import TestSupport
import Testing

@testable import RoostPlatform

/// Compares what a server's TLS sessions are charged with what they allocate.
@Suite(.requires(.tls), .requires(.heapMeter)) struct TLSMemoryTests {
  @Test(.slow) func heapGrowsByAtMostTwiceChargeOfTLSSessions() async {
    await #expect(processExitsWith: .success) {
      let fixture = try HandshakeFixture()
      let meter = SessionMeter(context: try fixture.context(.accepting, fixture.node))
      try meter.checkHellos()
      try meter.checkChains(fixture)
      try meter.checkRecords(fixture.context(.dialing, nil))
    }
  }
}

private struct SessionMeter {
  let context: TLSContext

  /// Brings several servers to the state that `prepare` leaves them in, and checks their charge.
  private func check(_ name: String, _ prepare: (TLSSession) throws -> String?) throws {
    func makeServer() throws -> (session: TLSSession, peer: TLSPeer?) {
      let server = try TLSSession(context)
      if let failure = try prepare(server) { Issue.record("\(name): \(failure)") }
      _ = server.takeOutput()
      return (server, server.isEstablished ? server.peer() : nil)
    }
    _ = try makeServer()
    let meter = HeapMeter()
    let servers = try (0..<8).map { _ in try makeServer() }
    for _ in 0..<2 {
      let growth = meter.growth
      let charge = servers.reduce(0) { $0 + $1.session.heldByteCount }
      #expect(growth <= 2 * charge + 32 << 10, "\(name): took \(growth), charged \(charge)")
      for server in servers { server.session.releaseLargeBuffers() }
    }
  }

  /// The numbers of bytes at which a client stops, given the number that it should send.
  private let stops: KeyValuePairs<String, (Int) -> Int> = [
    "first byte": { _ in 1 }, "middle": { $0 / 2 }, "last byte": { $0 - 1 }, "end": { $0 },
  ]

  func checkHellos() throws {
    let responders = Forged.vector(2, Forged.copies(2500, of: [0, 4, 0xA1, 2, 0x30, 0]))
    let extensions: [[UInt8: [UInt8]]] = [
      [:], [21: Forged.copies(15_000, of: [0])], [5: [1] + responders + [0, 0]],
      [47: Forged.vector(2, Forged.copies(3900, of: [0, 2, 0x30, 0]))],
    ]
    for changes in extensions {
      for isTLS13 in [false, true] {
        let hello = Forged.hello(isTLS13: isTLS13, cipherCount: 256, changes)
        for (stop, count) in stops {
          try check("hello \(changes.keys), TLS 1.3 \(isTLS13), \(stop)") {
            $0.receive(hello.prefix(count(hello.count)))
          }
        }
      }
    }
    try check("announced hello") { $0.receive([22, 3, 1, 0, 4, 1, 2, 0, 0]) }
  }

  func checkChains(_ fixture: HandshakeFixture) throws {
    let longText = Forged.der(0x30, [6, 1, 42], Forged.der(20, Forged.copies(11_000, of: [200])))
    let subjects = [
      "name parts": Forged.name(partCount: 1600),
      "hidden name parts": Forged.name(partCount: 1600, tag: 0x11),
      "long name": Forged.der(0x30, Forged.der(0x31, longText)),
    ]
    var identities: [String: HandshakeFixture.Identity?] = ["none": nil, "plain": fixture.node]
    for (name, subject) in subjects {
      identities[name] = try fixture.padded(with: [Forged.certificate(subject: subject)])
    }
    identities["many"] = try fixture.padded(with: Array(repeating: Forged.certificate(), count: 5))
    let hosts = Array(repeating: "DNS:a", count: 3000)
    identities["hosts"] = try fixture.authority.issueCertificate("hosts", hosts: hosts)
    for (name, identity) in identities {
      let dialing = try fixture.context(.dialing, identity)
      for isTLS13 in [false, true] {
        for (stop, count) in stops {
          try check("chain \(name), TLS 1.3 \(isTLS13), \(stop)") { server in
            let client = try TLSSession.client(dialing, isTLS13: isTLS13)
            try client.performHandshake()
            let failure = server.receive(client.takeOutput()) ?? client.receive(server.takeOutput())
            let flight = client.takeOutput()
            return failure ?? server.receive(flight.prefix(count(flight.count)))
          }
        }
      }
    }
  }

  func checkRecords(_ dialing: TLSContext) throws {
    let updateKey: @convention(c) (UInt, Int32) -> Int32 = try LibraryFunctions(
      of: TLSLibrary.defaultName
    )("SSL_key_update")
    let data = [UInt8](repeating: 1, count: 16 << 10)
    for updatesKey in [false, true] {
      for (stop, count) in stops {
        try check("record, key update \(updatesKey), \(stop)") { server in
          let client = try TLSSession.client(dialing)
          _ = try client.connect(to: server)
          var request = [UInt8]()
          var response = [UInt8]()
          try server.encrypt(data, from: 0, count: data.count, into: &response)
          if updatesKey { _ = updateKey(client.session, 1) }
          try client.encrypt(data, from: 0, count: data.count, into: &request)
          return server.receive(request.prefix(count(request.count)))
        }
      }
    }
  }
}

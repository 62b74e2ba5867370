import RoostClient
import RoostNode
import RoostValues
import Foundation
import TestSupport
import Testing

/// A node as a part of an application.
@Suite(.inTurn) struct EmbeddedNodeTests {
  struct Sums: StateMachine, Codable, Storable {
    var sum = 0

    mutating func apply(_ command: Int, at moment: ApplyContext) -> Int {
      sum += command
      return sum
    }
  }

  // Invariants: K18.
  @Test func aClientNeedsNoSocket() async throws {
    try await withLoneNode { node in
      var configuration = ClientConfiguration()
      configuration.failsFast = true
      let cluster = try node.client(configuration)
      try await cluster.put("greeting", "hello")
      let found = try await cluster.get("greeting", as: String.self)
      #expect(found?.value == "hello")
      try await cluster.withLock("one") { grant in
        try await cluster.put("greeting", "bye", under: grant)
      }
      let mirror = try await cluster.mirror(as: String.self)
      #expect(mirror["greeting"]?.value == "bye")
      // More than one read takes.
      let long = [UInt8](repeating: 7, count: 1 << 20)
      try await cluster.put("long", long)
      let same = try await cluster.get("long", as: [UInt8].self)
      #expect(same?.value == long)
      await node.stop()
      await #expect(throws: ClientError.self) {
        _ = try await cluster.get("greeting", as: String.self)
      }
    }
  }

  // Invariants: U9.
  @Test func aNodeThatStopsHasWrittenItsWholeAuditTrail() async throws {
    let count = scaled(50, full: 300)
    var path = ""
    var lines: [Substring] = []
    try await withLoneNode { configuration in
      configuration.auditsWrites = true
      path = configuration.dataDirectory + "/audit.jsonl"
    } _: { node in
      let cluster = try node.client()
      for number in 0..<count { try await cluster.put("key \(number)", "secret") }
      await node.stop()
      lines = try String(contentsOfFile: path, encoding: .utf8).split(separator: "\n")
    }
    #expect(lines.count == count)
    for number in 0..<count { #expect(lines.contains { $0.contains("\"key \(number)\"") }) }
    #expect(!lines.contains { $0.contains("secret") })
  }

  // Invariants: M3.
  @Test func aMachineOutlivesItsNode() async throws {
    let folder = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: folder) }
    var configuration = NodeConfiguration.singleNode(in: folder)
    configuration.run(Sums.self)
    // Snapshots are due all the time.
    configuration.limits.snapshotBytes = 1000
    var sum = 0
    for _ in 0..<3 {
      let node = try await ClusterNode(configuration)
      let sums = Replicated<Sums>(on: try node.client())
      for number in 1...scaled(30, full: 100) {
        sum += number
        let answer = try await sums.apply(number)
        #expect(answer == sum)
      }
      let seen = await node.withLocalState(of: Sums.self) { $0.sum }
      #expect(seen == sum)
      await node.stop()
    }
  }

  // Invariants: K18.
  @Test func nobodyMissesAnEvent() async throws {
    try await withLoneNode { node in
      var first = node.events.makeAsyncIterator()
      // A node that has just come to lead may tell its members a moment later.
      let told = [await first.next(), await first.next()]
      #expect(told.contains(.members([1])), "\(told)")
      let leads = told.contains { if case .leads = $0 { true } else { false } }
      #expect(leads, "a lone node leads: \(told)")
      let rest = node.events
      await node.stop()
      var count = 0
      for await _ in rest { count += 1 }
      #expect(count >= 2, "how things are is told to whoever asks, and the end ends it")
    }
  }

  // Invariants: K18.
  @Test func theEndOfATaskIsTheEndOfItsNode() async throws {
    try await withLoneNode { node in
      let service = Task { try await node.run() }
      service.cancel()
      try await service.value
    }
  }

  /// A file that may not be changed any more is the nearest to a broken disk that needs none.
  private static func setChangeable(_ isChangeable: Bool, _ path: String) -> Bool {
    let words = [isChangeable ? "-i" : "+i", path]
    return (try? Program("/usr/bin/chattr", words))?.end() == 0
  }

  // Invariants: K18.
  @Test(.timeLimit(.minutes(2)))
  func aFailedDiskIsThrownToTheOwner() async throws {
    var folder = ""
    try await withLoneNode({ folder = $0.dataDirectory }) { node in
      let cluster = try node.client()
      try await cluster.put("before", 1)
      let log = folder + "/0000000000000001.log"
      guard Self.setChangeable(false, log) else { return print("no file can be locked here") }
      defer { _ = Self.setChangeable(true, log) }
      let service = Task { () -> NodeError? in
        do throws(NodeError) {
          try await node.run()
          return nil
        } catch { return error }
      }
      await #expect(throws: ClientError.self) { try await cluster.put("after", 2) }
      guard case .disk(let reason) = await service.value else {
        Issue.record("the owner is told")
        return
      }
      #expect(reason.contains("the log can't be written"))
    }
  }
}

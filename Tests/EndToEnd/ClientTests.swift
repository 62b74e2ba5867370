import RoostClient
import Foundation
import TestSupport
import Testing

/// Keys and transactions through the client library, against real servers.
@Suite(.inTurn) struct ClientTests {
  struct Job: Codable, Storable, Equatable {
    var mail: String
    var attempts = 0
  }

  @Test(.timeLimit(.minutes(5)))
  func keysAreWrittenChangedListedAndRemoved() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    try await withThrowingDiscardingTaskGroup { group in
      for number in 0..<700 {
        group.addTask { try await cluster.put("k/\(1000 + number)", number) }
      }
    }
    let keys = Keys.prefix("k/")
    let all = try await cluster.entries(keys, as: Int.self).all()
    #expect(all.map(\.value) == Array(0..<700) && all.map(\.key) == all.map(\.key).sorted())
    var last: [Key] = []
    for try await entry in cluster.entries(keys, as: Int.self, reversed: true) {
      last.append(entry.key)
      if last.count == 3 { break }
    }
    #expect(last == ["k/1699", "k/1698", "k/1697"])
    #expect(try await cluster.count() == 700)
    #expect(try await cluster.removeAll(.prefix("k/10")) == 100)
    #expect(try await cluster.get("k/1000", as: Int.self) == nil)
    #expect(try await cluster.get("k/1000", as: Int.self, at: 700)?.value == 0)
    #expect(try await cluster.add(5, to: "n") == 5)
    #expect(try await cluster.lower("n", to: 2) == 2)
    #expect(try await cluster.raise("n", to: 20) == 20)
    #expect(try await cluster.append("!", to: "n") == 3)
    #expect(try await cluster.get("n", as: String.self)?.value == "20!")
  }

  @Test(.timeLimit(.minutes(5)))
  func whatIsExpectedIsAResultAndNoError() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    #expect(try await cluster.create("job", Job(mail: "a")))
    #expect(try await !cluster.create("job", Job(mail: "b")))
    let first = try #require(try await cluster.get("job", as: Job.self))
    #expect(first.value == Job(mail: "a") && first.version == 1)
    var changed = first
    changed.value.attempts = 1
    let second = try #require(try await cluster.replace(changed))
    #expect(try await cluster.get("job", as: Job.self) == second)
    #expect(try await cluster.replace(changed) == nil)
    #expect(try await !cluster.remove(first))
    #expect(try await cluster.remove(second))
    #expect(try await !cluster.remove("job"))
    // What is not expected has a name.
    try await cluster.put("text", "no number")
    let noNumber = await #expect(throws: ClientError.self) { try await cluster.add(1, to: "text") }
    #expect(noNumber?.code == .notANumber && noNumber?.mayHaveHappened == false)
    let unreadable = await #expect(throws: ClientError.self) {
      try await cluster.get("text", as: Job.self)
    }
    #expect(unreadable?.code == .unreadable)
    #expect(unreadable?.description.contains("'text' can't be read as Job") == true)
  }

  // Invariants: L2.
  @Test(.timeLimit(.minutes(5)))
  func aSpaceIsAClusterOfItsOwn() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    /// Nothing in here knows where it takes place.
    func live(in space: some Keyspace) async throws -> [Key] {
      try await space.put("a", 1)
      let changes = try await space.watch(.key("b"), as: Int.self)
      try await space.atomically { $0.add(try await $0.get("a") ?? 0, to: "b") }
      var move = TransactionRequest()
      move.require(.exists("b"))
      move.put("c", 3)
      #expect(try await space.perform(move).succeeded)
      for try await change in changes {
        #expect(change.key == "b" && change.value == 1)
        break
      }
      try await space.withLock("l") { grant in
        try await space.put("d", 4, under: grant)
        // The same name elsewhere is another lock.
        let isFree = try await space.namespace("below").withLockIfFree("l") { _ in true }
        #expect(isFree == true)
      }
      return try await space.entries(as: Int.self).all().map(\.key)
    }
    let mail = cluster.namespace("mail")
    #expect(try await live(in: mail) == ["a", "b", "c", "d"])
    #expect(try await live(in: mail.namespace("out")) == ["a", "b", "c", "d"])
    let all = try await cluster.entries(as: Int.self).all().map(\.key)
    let below: [Key] = ["mail/a", "mail/b", "mail/c", "mail/d"]
    #expect(all == below + ["mail/out/a", "mail/out/b", "mail/out/c", "mail/out/d"])
    #expect(try await mail.removeAll(.all) == 8)
  }

  @Test(.timeLimit(.minutes(5)))
  func aTransactionTakesOneOfTwoWays() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    var move = TransactionRequest()
    move.require(.exists("a"))
    move.put("b", "x")
    move.remove("a")
    move.otherwise {
      $0.put("a", "made")
      $0.get("a")
    }
    let first = try await cluster.perform(move)
    #expect(!first.succeeded && first.steps.count == 2 && first.revision == 1)
    guard case .value(let found) = first.steps.last else {
      Issue.record("\(first.steps)")
      return
    }
    #expect(try found?.decoded(as: String.self).value == "made")
    let second = try await cluster.perform(move)
    #expect(second.succeeded)
    #expect(try await cluster.get("a", as: String.self) == nil)
  }

  // MARK: Atomically

  // Invariants: L1.
  @Test(.timeLimit(.minutes(5)))
  func nothingIsLostBetweenAReadAndAWriteWhileLeadersAreKilled() async throws {
    let transfers = scaled(12, full: 50)
    let servers = try Servers(3)
    defer { servers.end() }
    _ = try await servers.leader()
    let clients = try (0..<4).map { _ in try servers.client() }
    try await clients[0].put("a", 1000)
    try await servers.whileLeadersAreKilled {
      try await withThrowingTaskGroup(of: Void.self) { group in
        for client in clients {
          group.addTask {
            for _ in 0..<transfers {
              try await client.atomically { t in
                let a = try await t.get("a", as: Int.self) ?? 0
                let b = try await t.get("b", as: Int.self) ?? 0
                // Both reads see the same revision, so the total never changes.
                #expect(a + b == 1000)
                t.put("a", a - 1)
                t.put("b", b + 1)
              }
            }
          }
        }
        try await group.waitForAll()
      }
    }
    #expect(try await clients[0].get("a", as: Int.self)?.value == 1000 - 4 * transfers)
    #expect(try await clients[0].get("b", as: Int.self)?.value == 4 * transfers)
  }

  // Invariants: L1.
  @Test(.timeLimit(.minutes(5)))
  func aTransactionSeesItsOwnWritesAndTheRestAsItWas() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    for number in 1...3 { try await cluster.put("q" / number, "job \(number)") }
    let taken = try await cluster.atomically { t in
      let first = try await t.first(.prefix("q/"), as: String.self)
      if let first { t.remove(first.key) }
      t.put("q" / 9, "job 9")
      t.add(2, to: "n")
      #expect(try await t.count(.prefix("q/")) == 3)
      #expect(try await t.entries(.prefix("q/"), as: String.self).map(\.value).last == "job 9")
      #expect(try await t.first(.prefix("q/"), as: String.self)?.value == "job 2")
      #expect(try await t.get("n", as: Int.self) == 2)
      return first?.value
    }
    #expect(taken == "job 1")
    #expect(try await cluster.count(.prefix("q/")) == 3)
    #expect(try await cluster.get("n", as: Int.self)?.value == 2)
  }

  // Invariants: L1.
  @Test(.timeLimit(.minutes(5)))
  func atomicallyRunsAgainIfWhatItReadHasChanged() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    /// Changes something between the read and the write of the first attempt, and counts the attempts.
    func attempts(
      _ disturb: () async throws -> Void,
      _ read: (inout Transaction) async throws -> Void
    ) async throws -> Int {
      var count = 0
      try await cluster.atomically { t in
        count += 1
        try await read(&t)
        if count == 1 { try await disturb() }
        t.put("result", count)
      }
      return count
    }
    let key = try await attempts({ try await cluster.put("k", 1) }) {
      _ = try await $0.get("k", as: Int.self)
    }
    let range = try await attempts({ try await cluster.put("r/2", 1) }) {
      _ = try await $0.entries(.prefix("r/"), as: Int.self)
    }
    let first = try await attempts({ try await cluster.put("r/1", 1) }) {
      _ = try await $0.first(.prefix("r/"), as: Int.self)
    }
    let count = try await attempts({ try await cluster.put("r/3", 1) }) {
      _ = try await $0.count(.prefix("r/"))
    }
    let elsewhere = try await attempts({ try await cluster.put("s", 1) }) {
      _ = try await $0.first(.prefix("r/"), as: Int.self)
    }
    let counts: [Int] = [key, range, first, count, elsewhere]
    #expect(counts == [2, 2, 2, 2, 1])
  }

  // Invariants: L1.
  @Test(.timeLimit(.minutes(5)))
  func aTransactionUnderALostGrantWritesNothing() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    let grant = try await cluster.acquire("l")
    try await cluster.atomically {
      $0.requireHeld(grant)
      $0.put("k", 1)
    }
    try await cluster.release(grant)
    let error = await #expect(throws: ClientError.self) {
      try await cluster.atomically {
        $0.requireHeld(grant)
        $0.put("k", 2)
      }
    }
    #expect(error?.code == .fenced && error?.mayHaveHappened == false)
    #expect(try await cluster.get("k", as: Int.self)?.value == 1)
  }
}

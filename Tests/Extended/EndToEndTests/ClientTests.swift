import RoostClient
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests the client's key operations and transactions against real servers.
@Suite(.realTime, .hangTimeout) struct ClientTests {
  struct Job: Codable, Storable, Equatable {
    var mail: String
    var attempts = 0
  }

  @Test func supportsBasicKeyValueOperations() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    try await withThrowingDiscardingTaskGroup { group in
      for index in 0..<700 {
        group.addTask { try await cluster.put("k/\(1000 + index)", index) }
      }
    }
    let keys = Keys.prefix("k/")
    let entries = try await cluster.entries(keys, as: Int.self).all()
    #expect(
      entries.map(\.value) == Array(0..<700) && entries.map(\.key) == entries.map(\.key).sorted()
    )
    var lastKeys: [Key] = []
    for try await entry in cluster.entries(keys, as: Int.self, reversed: true) {
      lastKeys.append(entry.key)
      if lastKeys.count == 3 { break }
    }
    #expect(lastKeys == ["k/1699", "k/1698", "k/1697"])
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

  @Test func conditionalWritesReportConflictsWithoutThrowing() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    #expect(try await cluster.create("job", Job(mail: "a")))
    #expect(try await !cluster.create("job", Job(mail: "b")))
    let first = try #require(try await cluster.get("job", as: Job.self))
    #expect(first.value == Job(mail: "a") && first.version == 1)
    var modifiedEntry = first
    modifiedEntry.value.attempts = 1
    let second = try #require(try await cluster.replace(modifiedEntry))
    #expect(try await cluster.get("job", as: Job.self) == second)
    #expect(try await cluster.replace(modifiedEntry) == nil)
    #expect(try await !cluster.remove(first))
    #expect(try await cluster.remove(second))
    #expect(try await !cluster.remove("job"))
    // Unexpected failures throw an error with a specific code.
    try await cluster.put("text", "no number")
    let addError = await #expect(throws: RoostError.self) { try await cluster.add(1, to: "text") }
    #expect(addError?.code == .notANumber && addError?.mayHaveHappened == false)
    let decodingError = await #expect(throws: RoostError.self) {
      try await cluster.get("text", as: Job.self)
    }
    #expect(decodingError?.code == .unreadable)
    #expect(decodingError?.description.contains("cannot decode the value of 'text' as Job") == true)
  }

  // Invariants: L2.
  @Test func namespaceIsolatesKeysWatchesAndLocks() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    /// Runs operations that must behave the same in any namespace, and returns the resulting keys.
    func exerciseOperations(in keyspace: some Keyspace) async throws -> [Key] {
      try await keyspace.put("a", 1)
      let changes = try await keyspace.watch(.key("b"), as: Int.self)
      try await keyspace.atomically { $0.add(try await $0.get("a", as: Int.self) ?? 0, to: "b") }
      var request = TransactionRequest()
      request.require(.exists("b"))
      request.put("c", 3)
      #expect(try await keyspace.perform(request).succeeded)
      for try await change in changes {
        #expect(try change.value == 1 && change.key == "b")
        break
      }
      try await keyspace.withLock("l") { grant in
        try await keyspace.put("d", 4, under: grant)
        // The same name in a nested namespace refers to a different lock.
        let isFree = try await keyspace.namespace("below").withLockIfFree("l") { _ in true }
        #expect(isFree == true)
      }
      return try await keyspace.entries(as: Int.self).all().map(\.key)
    }
    let mail = cluster.namespace("mail")
    #expect(try await exerciseOperations(in: mail) == ["a", "b", "c", "d"])
    #expect(try await exerciseOperations(in: mail.namespace("out")) == ["a", "b", "c", "d"])
    let allKeys = try await cluster.entries(as: Int.self).all().map(\.key)
    let mailKeys: [Key] = ["mail/a", "mail/b", "mail/c", "mail/d"]
    #expect(allKeys == mailKeys + ["mail/out/a", "mail/out/b", "mail/out/c", "mail/out/d"])
    #expect(try await mail.removeAll(.all) == 8)
  }

  @Test func transactionSelectsBranchByCondition() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    var request = TransactionRequest()
    request.require(.exists("a"))
    request.put("b", "x")
    request.remove("a")
    request.otherwise {
      $0.put("a", "made")
      $0.get("a")
    }
    let first = try await cluster.perform(request)
    #expect(!first.succeeded && first.steps.count == 2 && first.revision == 2)
    guard case .value(let entry) = first.steps.last else {
      Issue.record("\(first.steps)")
      return
    }
    #expect(try entry?.decoded(as: String.self).value == "made")
    let second = try await cluster.perform(request)
    #expect(second.succeeded)
    #expect(try await cluster.get("a", as: String.self) == nil)
  }

  // MARK: Optimistic transactions

  // Invariants: L1.
  @Test(.slow) func transactionsPreventLostUpdatesDuringLeaderCrashes() async throws {
    let transfers = scaled(12, full: 50)
    let servers = try Servers(3)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let clients = try (0..<4).map { _ in try servers.client() }
    try await clients[0].put("a", 1000)
    try await servers.withLeaderCrashes {
      try await withThrowingTaskGroup(of: Void.self) { group in
        for client in clients {
          group.addTask {
            for _ in 0..<transfers {
              try await client.atomically { transaction in
                let a = try await transaction.get("a", as: Int.self) ?? 0
                let b = try await transaction.get("b", as: Int.self) ?? 0
                // Both reads see the same revision, so the total never changes.
                #expect(a + b == 1000)
                transaction.put("a", a - 1)
                transaction.put("b", b + 1)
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
  @Test func transactionReadsItsOwnWrites() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    for index in 1...3 { try await cluster.put("q" / index, "job \(index)") }
    let dequeuedJob = try await cluster.atomically { transaction in
      let first = try await transaction.entries(.prefix("q/"), as: String.self).first
      if let first { transaction.remove(first.key) }
      transaction.put("q" / 9, "job 9")
      transaction.add(2, to: "n")
      #expect(try await transaction.count(.prefix("q/")) == 3)
      #expect(
        try await transaction.entries(.prefix("q/"), as: String.self).map(\.value).last == "job 9"
      )
      #expect(try await transaction.entries(.prefix("q/"), as: String.self).first?.value == "job 2")
      #expect(try await transaction.get("n", as: Int.self) == 2)
      return first?.value
    }
    #expect(dequeuedJob == "job 1")
    #expect(try await cluster.count(.prefix("q/")) == 3)
    #expect(try await cluster.get("n", as: Int.self)?.value == 2)
  }

  // Invariants: L1.
  @Test func retriesTransactionOnReadConflict() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    /// Runs a transaction and returns the number of attempts it took.
    ///
    /// Calls `concurrentWrite` between the first attempt's read and its commit.
    func countAttempts(
      _ concurrentWrite: () async throws -> Void,
      _ read: (inout Transaction) async throws -> Void
    ) async throws -> Int {
      var count = 0
      try await cluster.atomically { transaction in
        count += 1
        try await read(&transaction)
        if count == 1 { try await concurrentWrite() }
        transaction.put("result", count)
      }
      return count
    }
    let keyAttempts = try await countAttempts({ try await cluster.put("k", 1) }) {
      _ = try await $0.get("k", as: Int.self)
    }
    let rangeAttempts = try await countAttempts({ try await cluster.put("r/2", 1) }) {
      _ = try await $0.entries(.prefix("r/"), as: Int.self)
    }
    let keyCountAttempts = try await countAttempts({ try await cluster.put("r/3", 1) }) {
      _ = try await $0.count(.prefix("r/"))
    }
    let unrelatedAttempts = try await countAttempts({ try await cluster.put("s", 1) }) {
      _ = try await $0.entries(.prefix("r/"), as: Int.self)
    }
    let counts: [Int] = [
      keyAttempts, rangeAttempts, keyCountAttempts, unrelatedAttempts,
    ]
    #expect(counts == [2, 2, 2, 1])
  }

  // Invariants: L1.
  @Test func rejectsTransactionWithStaleGrant() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    let grant = try await cluster.acquire("l")
    try await cluster.atomically {
      $0.requireHeld(grant)
      $0.put("k", 1)
    }
    try await cluster.release(grant)
    let error = await #expect(throws: RoostError.self) {
      try await cluster.atomically {
        $0.requireHeld(grant)
        $0.put("k", 2)
      }
    }
    #expect(error?.code == .fenced && error?.mayHaveHappened == false)
    #expect(try await cluster.get("k", as: Int.self)?.value == 1)
  }
}

import RoostRecipes
import RoostTesting
import TestSupport
import Testing

/// Tests that mirrors and watches outlast failures and report them.
@Suite(.serialized, .hangTimeout) struct MirrorTests {
  @Test(.slow, arguments: ["permission", "connection", "quorum"])
  func mirrorReportsLossAndCatchesUp(of loss: String) async throws {
    try await TestCluster.with(members: 2, requiresAuthentication: true) { test in
      try await test.withFastForward {
        let client = try await test.client(user: "app", permissions: [.read("s/")])
        let mirror = try await client.namespace("s").mirror(as: Int.self)
        switch loss {
        case "permission": _ = try await test.client(user: "app", permissions: [])
        case "connection": await test.inject(.disconnect, into: client, for: .seconds(6))
        default: await test.inject(.isolation, into: .leader, for: .seconds(6))
        }
        try await test.sleep(5.5)
        #expect(mirror.status != .current && mirror.status != .closed)
        _ = try await test.client(user: "app", permissions: [.read("s/")])
        try await mirror.wait { $0.status == .current }
        try await mirror.wait(for: test.cluster.put("s/k", 2))
        #expect(mirror["k"]?.value == 2)
        await client.close()
        #expect(await mirror.updates.reduce(.current) { $1 } == MirrorStatus.closed)
      }
    }
  }

  @Test func mirrorReloadsAfterRestoreAndKeepsLastValidValue() async throws {
    try await withFastCluster { test in
      try await test.cluster.put("a", 1)
      let mirror = try await test.cluster.mirror(as: Int.self)
      try await test.cluster.put("a", "typo")
      await test.restoreFromBackup()
      try await mirror.wait(for: test.client().put("b", 2))
      #expect(mirror.entries.map(\.value) == [1, 2] && mirror.unreadable == ["a"])
    }
  }

  @Test func unreadableValueDoesNotEndWatch() async throws {
    try await withFastCluster { test in
      var values = test.cluster.values(of: "k", as: Int.self, coalescing: false).makeAsyncIterator()
      _ = try await values.next()
      let watch = try await test.cluster.watch(as: Int.self)
      for text in ["typo", "2"] { try await test.cluster.put("k", text) }
      let changes = try await watch.prefix(2).reduce(into: []) { $0.append($1) }
      #expect(throws: RoostError.self) { try changes[0].value }
      #expect(try changes[1].value == 2)
      #expect(try await values.next()??.value == 2)
    }
  }

  @Test func valuesSkipUnreadableValueAfterCompaction() async throws {
    try await withFastCluster { test in
      try await test.cluster.put("k", 1)
      var values = test.cluster.values(of: "k", as: Int.self).makeAsyncIterator()
      #expect(try await values.next()??.value == 1)
      try await test.cluster.put("k", "typo")
      await test.restoreFromBackup()
      let writer = Task {
        try await test.sleep(5)
        try await test.client().put("k", 2)
      }
      #expect(try await values.next()??.value == 2)
      try await writer.value
    }
  }
}

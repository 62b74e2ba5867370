import Foundation
import RoostBase
@testable import RoostClient
import RoostRecipes
import RoostWire
import TestSupport
import Testing

@Suite(.realTime, .timeLimit(.minutes(2))) struct RestrictedUserQueueTests {
  @Test func recipesNeedOnlyWriteAndLockPermissionForKeyspace() async throws {
    try await withCluster { admin in
      let token = String(repeating: "t", count: 40)
      let file = "/tmp/roost-token-\(UUID().uuidString.prefix(8))"
      try #require(
        FileManager.default.createFile(
          atPath: file,
          contents: Data(token.utf8),
          attributes: [.posixPermissions: 0o600]
        )
      )
      defer { try? FileManager.default.removeItem(atPath: file) }
      let (name, prefix) = (Array("anna".utf8), Array("app/".utf8))
      let changes: [UserChange] = [
        .set(name, [.write(prefix), .lock(prefix)]),
        .addToken(user: name, label: [116], ttl: 0, Credential(token: token)),
        .setAuthEnabled(true, initialAdmin: Credential(token: "admin")),
      ]
      for change in changes { _ = try await admin.applyUserChange(change) }
      var configuration = admin.configuration
      configuration.tokenFile = file
      try await Cluster.with(configuration) { cluster in
        let space = cluster.namespace("app")
        let queue = WorkQueue<Int>("w", capacity: 1, in: space)
        try await queue.add(1)
        try await queue.next { try await $0.complete { $0.add(1, to: "done") } }
        #expect(try await space.count() == 1)
        try await Queue("q", in: space).add(2)
        #expect(try await Queue<Int>("q", in: space).next() == 2)
        try await TokenBucket("b", capacity: 1, interval: .seconds(1), in: space).wait()
        try await DoubleBarrier("d", parties: 1, in: space).run {}
        let error = await #expect(throws: ClientError.self) {
          try await WorkQueue<Int>("w", in: cluster).run(workers: 2) { _ in }
        }
        #expect(error?.code == .permissionDenied)
      }
    }
  }
}

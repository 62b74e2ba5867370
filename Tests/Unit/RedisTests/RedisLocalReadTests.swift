import RoostStore
import RoostWire
import TestSupport
import Testing

/// Writes read the node's own state first, which must never show in a reply.
@Suite struct RedisLocalReadTests {
  private static let unlock = """
    EVAL "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end \
    return 0" 1 k
    """

  @Test func lockCycleNeedsNoLinearizableRead() {
    var client = RedisTestClient()
    client.expectTranscript("SET k a NX PX 9000 -> +OK\n\(Self.unlock) a -> :1")
    #expect(!client.server.readLevels.contains(.linearizable))
  }

  @Test func readsLinearizablyWhileNodeLacksEarlierWrite() {
    var client = RedisTestClient()
    client.server.isLagging = true
    client.expectTranscript("SET k a -> +OK\nSET k b XX -> +OK")
    #expect(client.server.readLevels == [.linearizable])
  }

  @Test func staleNodeRepliesLikeCurrentOne() {
    // Each row has a command that the node has applied, one that it hasn't, and the one to test.
    let rows: [(String, String, String)] = [
      ("SET k a", "DEL k", "SET k b NX"), ("PING", "SET k a", "SET k b NX"),
      ("SET k a", "DEL k", "LPUSH k b"), ("PING", "LPUSH k a", "BLPOP k 0"),
      ("SET k a", "SET k b", Self.unlock + " a"), ("SET k a", "SET k b", Self.unlock + " b"),
      ("SET k a", "SET k b", "MULTI\nGET k\nEXEC"), ("SET k a", "SET k b", "GET k\nSET j c"),
      ("PING", "SET k a", "DBSIZE\nKEYS *\nSETNX j c"),
      ("SET k a PX 500", "PEXPIRE k 9000", "PTTL k\nSET j c"),
      ("PING", "SET k a\nDEL k", "WATCH k\nMULTI\nSET k b\nEXEC"),
    ]
    for (applied, missed, command) in rows {
      var current = RedisTestClient()
      _ = current.send(applied)
      let state = current.server.state
      _ = current.send(missed)
      var stale = current
      stale.server.staleState = state
      let reply = stale.send(command)
      let expected = current.send(command)
      #expect(reply == expected && !reply.isEmpty, "\(command)")
    }
  }

  @Test func commandThatUsesTTLReadsLinearizably() {
    var client = RedisTestClient()
    client.expectTranscript("SET k a PX 500 -> +OK\nPEXPIRE k 9000 GT -> :1")
    #expect(client.server.readLevels.contains(.linearizable))
  }
}

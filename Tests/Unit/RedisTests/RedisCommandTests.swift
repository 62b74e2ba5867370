import RoostBase
import RoostRedis
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests that command replies match those of Redis 7.0.
@Suite struct RedisCommandTests {
  private var client = RedisTestClient()

  @Test mutating func getRangePastEndReturnsEmptyString() {
    client.expectTranscript("SET a abc -> +OK")
    #expect(client.send("GETRANGE a 3 9") == "$0 ")
    #expect(client.send("GETRANGE none 0 -1") == "$0 ")
  }

  /// Reading the counter first would cause conflicts between clients that increment it.
  @Test mutating func incrementUsesSingleWriteWithoutRead() {
    let initialRequestCount = client.server.requestCount
    client.server.concurrentWrite = ("redis/0/n", "7")
    #expect(client.send("INCR n") == ":8")
    #expect(client.server.requestCount == initialRequestCount + 1)
  }

  /// Covers the window between a key's expiration and its deletion through the Raft log.
  @Test mutating func expiredKeyIsHiddenBeforeDeletionCommits() {
    client.expectTranscript(
      """
      SET lock me PX 1000 -> +OK
      SET other x -> +OK
      """
    )
    client.server.now = client.server.now.advanced(by: .milliseconds(1000))
    // The reply is delayed because the codec backs off. Retrying immediately would loop forever.
    #expect(client.send("MGET lock other") == "")
    let reply = client.server.wait(.milliseconds(10))
    #expect(RedisTestClient.flatten(reply) == "*2 $-1 $1 x")
    client.expectTranscript("SET lock you NX -> +OK")
  }

  /// Strings must round-trip even if they look like an encoded hash.
  @Test mutating func binaryStringsRoundTrip() {
    for text in ["", "\0", "\0R", "\0RH", "\0RS\0RH", "\0RHabc", "\r\n"] {
      #expect(client.call("SET", "k", text) == "+OK")
      let reply = client.server.send(RedisTestClient.encode(["GET", "k"]))
      #expect(reply == "$\(text.utf8.count)\r\n\(text)\r\n")
      #expect(client.call("TYPE", "k") == "+string")
    }
  }

  @Test mutating func databasesAreIsolated() {
    client.expectTranscript(
      """
      SET a 1 -> +OK
      SELECT 3 -> +OK
      GET a -> $-1
      SET b 2 -> +OK
      DBSIZE -> :1
      FLUSHDB -> +OK
      SELECT 16 -> -ERR DB index is out of range
      SELECT 0 -> +OK
      DBSIZE -> :1
      """
    )
    client.server.put("other", "1")
    client.expectTranscript("FLUSHALL -> +OK")
    client.expectTranscript("DBSIZE -> :0")
    #expect(client.server.state.status.keys == 1, "FLUSHALL must keep non-Redis keys")
  }

  // MARK: Keyspace commands

  @Test mutating func keysCommandMatchesGlobPatterns() {
    client.expectTranscript(
      """
      MSET user:1 a user:2 b user:10 c u*r d -> +OK
      KEYS user:? -> *2 $6 user:1 $6 user:2
      KEYS *:*0 -> *1 $7 user:10
      KEYS user:[^1] -> *1 $6 user:2
      KEYS user:[1-2]* -> *3 $6 user:1 $7 user:10 $6 user:2
      KEYS "u\\\\*r" -> *1 $3 u*r
      KEYS nothing* -> *0
      """
    )
  }

  @Test mutating func scanReturnsEveryKeyExactlyOnce() {
    for index in 0..<1500 { _ = client.send("SET key:\(index) x") }
    var cursor = "0"
    var seenKeys = Set<String>()
    var pageCount = 0
    repeat {
      let reply = client.send("SCAN \(cursor) MATCH key:* COUNT 10").split(separator: " ")
      cursor = String(reply[2])
      for key in reply.dropFirst(4) where key.hasPrefix("key:") {
        #expect(seenKeys.insert(String(key)).inserted, "\(key) was returned more than once")
      }
      // Writes between pages don't affect the scan.
      _ = client.send("DEL key:extra\(pageCount)")
      pageCount += 1
      // The cursor is valid on any connection.
      client.server.reconnect(codec: RedisCodec())
    } while cursor != "0" && pageCount < 10
    #expect(seenKeys.count == 1500)
    #expect(pageCount == 3)
    client.expectTranscript(
      "SCAN 77 -> -ERR cursor not found or expired after 10 minutes: restart at cursor 0"
    )
  }

  @Test mutating func scanRenewalAndDeleteWorkWhileStoreIsFull() {
    for index in 0..<600 { _ = client.send("SET key:\(index) x EX 100") }
    client.server.run(.configure(.storageQuota, 1000))
    #expect(client.send("SET new x").hasPrefix("-OOM storage quota exceeded"))
    let first = client.send("SCAN 0").split(separator: " ")
    let second = client.send("SCAN \(first[2])").split(separator: " ")
    #expect(second[2] == "0" && (first + second).count { $0.hasPrefix("key:") } == 600)
    client.expectTranscript("EXPIRE key:1 200 -> :1")
    #expect(client.send("SET new x\nDEL key:2").hasSuffix(" :1"))
  }
}

import RoostBase
import RoostRedis
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests that command replies match those of Redis 7.0.
@Suite struct RedisCommandTests {
  private var client = RedisTestClient()

  @Test mutating func stringCommandsMatchRedis() {
    client.expectTranscript(
      """
      SET a 1 -> +OK
      GET a -> $1 1
      GET none -> $-1
      SET a 2 NX -> $-1
      SET b 2 XX -> $-1
      SET a 3 XX GET -> $1 1
      SET c 4 NX GET -> $-1
      SET a 5 NX XX -> -ERR syntax error
      SET a 5 EX -> -ERR syntax error
      SETNX a 6 -> :0
      SETNX d 6 -> :1
      GETSET a 7 -> $1 3
      GETDEL a -> $1 7
      GETDEL a -> $-1
      MSET a 1 b 2 -> +OK
      MSET a 1 b -> -ERR wrong number of arguments for 'mset' command
      MGET a b none -> *3 $1 1 $1 2 $-1
      MSETNX a 3 e 5 -> :0
      MSETNX e 5 f 6 -> :1
      APPEND a bcd -> :4
      STRLEN a -> :4
      GETRANGE a 1 -2 -> $2 bc
      SETRANGE a 5 X -> :6
      EXISTS a b b none -> :3
      DEL a b none -> :2
      TYPE e -> +string
      TYPE none -> +none
      """
    )
  }

  @Test mutating func getRangePastEndReturnsEmptyString() {
    client.expectTranscript("SET a abc -> +OK")
    #expect(client.send("GETRANGE a 3 9") == "$0 ")
    #expect(client.send("GETRANGE none 0 -1") == "$0 ")
  }

  @Test mutating func counterCommandsMatchRedis() {
    client.expectTranscript(
      """
      INCR n -> :1
      INCRBY n 41 -> :42
      DECR n -> :41
      DECRBY n 1 -> :40
      SET n text -> +OK
      INCR n -> -ERR value is not an integer or out of range
      SET n 9223372036854775807 -> +OK
      INCR n -> -ERR increment or decrement would overflow
      INCRBY n 1.5 -> -ERR value is not an integer or out of range
      INCRBYFLOAT f 0.1 -> $3 0.1
      INCRBYFLOAT f 0.2 -> $3 0.3
      INCRBYFLOAT f 5.0e3 -> $6 5000.3
      INCRBYFLOAT f -5000.3 -> $1 0
      INCRBYFLOAT f nan -> -ERR value is not a valid float
      """
    )
  }

  /// Reading the counter first would cause conflicts between clients that increment it.
  @Test mutating func incrementUsesSingleWriteWithoutRead() {
    let initialRequestCount = client.server.requestCount
    client.server.concurrentWrite = ("redis/0/n", "7")
    #expect(client.send("INCR n") == ":8")
    #expect(client.server.requestCount == initialRequestCount + 1)
  }

  @Test mutating func expirationCommandsMatchRedis() {
    client.expectTranscript(
      """
      SET a 1 PX 1500 -> +OK
      PTTL a -> :1500
      TTL a -> :2
      SET a 2 KEEPTTL -> +OK
      PTTL a -> :1500
      SET a 3 -> +OK
      TTL a -> :-1
      TTL none -> :-2
      EXPIRE a 100 -> :1
      EXPIRE a 50 GT -> :0
      EXPIRE a 50 LT -> :1
      EXPIRE a 60 NX -> :0
      EXPIRE a 60 NX XX -> -ERR NX and XX, GT or LT options at the same time are not compatible
      TTL a -> :50
      PERSIST a -> :1
      PERSIST a -> :0
      EXPIRE none 10 -> :0
      SET a 1 EX 0 -> -ERR invalid expire time in 'set' command
      SETEX a 10 x -> +OK
      PSETEX a 2000 y -> +OK
      TTL a -> :2
      GETEX a EX 30 -> $1 y
      TTL a -> :30
      GETEX a PERSIST -> $1 y
      TTL a -> :-1
      EXPIREAT a 1800000101 -> :1
      EXPIRETIME a -> :1800000101
      EXPIRE a -1 -> :1
      GET a -> $-1
      INCR n -> :1
      EXPIRE n 10 -> :1
      INCR n -> :2
      TTL n -> :10
      """
    )
  }

  @Test mutating func keyExpiresAfterTTL() {
    client.expectTranscript("SET lock me NX PX 1000 -> +OK")
    client.server.advanceTime(.milliseconds(999))
    client.expectTranscript(
      """
      GET lock -> $2 me
      SET lock you NX PX 1000 -> $-1
      """
    )
    client.server.advanceTime(.milliseconds(1))
    client.expectTranscript(
      """
      GET lock -> $-1
      SET lock you NX PX 1000 -> +OK
      """
    )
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

  @Test mutating func hashCommandsMatchRedis() {
    client.expectTranscript(
      """
      HSET h f 1 g 2 -> :2
      HSET h f 3 -> :0
      HGET h f -> $1 3
      HMGET h f x -> *2 $1 3 $-1
      HGETALL h -> *4 $1 f $1 3 $1 g $1 2
      HINCRBY h f 4 -> :7
      HINCRBY h new -1 -> :-1
      HEXISTS h new -> :1
      HLEN h -> :3
      HSETNX h f 1 -> :0
      GET h -> -WRONGTYPE Operation against a key holding the wrong kind of value
      INCR h -> -WRONGTYPE Operation against a key holding the wrong kind of value
      TYPE h -> +hash
      EXPIRE h 10 -> :1
      HDEL h f g x -> :2
      TTL h -> :10
      HDEL h new -> :1
      EXISTS h -> :0
      SET s x -> +OK
      HGET s f -> -WRONGTYPE Operation against a key holding the wrong kind of value
      """
    )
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
    var (cursor, seenKeys, pageCount) = ("0", Set<String>(), 0)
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
    client.server.run(.configure(.memoryQuota, 1000))
    #expect(client.send("SET new x").hasPrefix("-OOM storage quota exceeded"))
    let first = client.send("SCAN 0").split(separator: " ")
    let second = client.send("SCAN \(first[2])").split(separator: " ")
    #expect(second[2] == "0" && (first + second).count { $0.hasPrefix("key:") } == 600)
    client.expectTranscript("EXPIRE key:1 200 -> :1")
    #expect(client.send("SET new x\nDEL key:2").hasSuffix(" :1"))
  }

  @Test mutating func renamePreservesTTL() {
    client.expectTranscript(
      """
      SET a 1 PX 5000 -> +OK
      RENAME a b -> +OK
      PTTL b -> :5000
      SET c 2 -> +OK
      RENAMENX b c -> :0
      RENAME a b -> -ERR no such key
      """
    )
  }
}

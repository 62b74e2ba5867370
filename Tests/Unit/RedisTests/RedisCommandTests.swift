import RoostBase
import RoostRedis
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Redis' commands, answered as Redis 7.0 answers them.
@Suite struct RedisCommandTests {
  private var client = RedisDialogue()

  @Test mutating func texts() {
    client.hold(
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

  @Test mutating func aRangeBehindTheEndIsEmpty() {
    client.hold("SET a abc -> +OK")
    #expect(client.say("GETRANGE a 3 9") == "$0 ")
    #expect(client.say("GETRANGE none 0 -1") == "$0 ")
  }

  @Test mutating func numbers() {
    client.hold(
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

  /// A counter that many clients raise must not be read first, or they would get into each other's way.
  @Test mutating func aCounterTakesOneWriteAndNoReading() {
    let before = client.server.requestCount
    client.server.interference = ("redis/0/n", "7")
    #expect(client.say("INCR n") == ":8")
    #expect(client.server.requestCount == before + 1)
  }

  @Test mutating func timesToLive() {
    client.hold(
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

  @Test mutating func aKeyIsGoneWhenItsTimeIsOver() {
    client.hold("SET lock me NX PX 1000 -> +OK")
    client.server.pass(.milliseconds(999))
    client.hold(
      """
      GET lock -> $2 me
      SET lock you NX PX 1000 -> $-1
      """
    )
    client.server.pass(.milliseconds(1))
    client.hold(
      """
      GET lock -> $-1
      SET lock you NX PX 1000 -> +OK
      """
    )
  }

  /// The log removes it a moment later, and a client that asks in between must not see it.
  @Test mutating func aKeyWhoseTimeIsOverIsNeverShown() {
    client.hold(
      """
      SET lock me PX 1000 -> +OK
      SET other x -> +OK
      """
    )
    client.server.now = client.server.now.advanced(by: .milliseconds(1000))
    // A node that asked itself again at once would never end.
    #expect(client.say("MGET lock other") == "")
    let answer = client.server.wait(.milliseconds(10))
    #expect(RedisDialogue.shown(answer) == "*2 $-1 $1 x")
    client.hold("SET lock you NX -> +OK")
  }

  @Test mutating func hashes() {
    client.hold(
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

  /// Texts are stored as they are, so that other clients can read them: also one that looks like a hash.
  @Test mutating func everyTextComesBackAsItWas() {
    for text in ["", "\0", "\0R", "\0RH", "\0RS\0RH", "\0RHabc", "\r\n"] {
      #expect(client.call("SET", "k", text) == "+OK")
      let answer = client.server.send(RedisDialogue.array(["GET", "k"]))
      #expect(answer == "$\(text.utf8.count)\r\n\(text)\r\n")
      #expect(client.call("TYPE", "k") == "+string")
    }
  }

  @Test mutating func databasesAreApart() {
    client.hold(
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
    client.hold("FLUSHALL -> +OK")
    client.hold("DBSIZE -> :0")
    #expect(client.server.state.status.keys == 1, "what belongs to others stays")
  }

  // MARK: Many keys

  @Test mutating func patternsFindKeys() {
    client.hold(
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

  @Test mutating func aScanFindsEveryKeyThatStays() {
    for number in 0..<1500 { _ = client.say("SET key:\(number) x") }
    var (cursor, found, steps) = ("0", Set<String>(), 0)
    repeat {
      let answer = client.say("SCAN \(cursor) MATCH key:* COUNT 10").split(separator: " ")
      cursor = String(answer[2])
      for word in answer.dropFirst(4) where word.hasPrefix("key:") {
        #expect(found.insert(String(word)).inserted, "\(word) is told once")
      }
      // What comes and goes meanwhile does no harm.
      _ = client.say("DEL key:extra\(steps)")
      steps += 1
      // Any connection can go on.
      client.server.reconnect(speaking: RedisCodec())
    } while cursor != "0" && steps < 10
    #expect(found.count == 1500)
    #expect(steps == 3)
    client.hold(
      "SCAN 77 -> -ERR this scan has rested for more than 10 minutes: begin again at cursor 0"
    )
  }

  @Test mutating func keysAreRenamedWithTheirLife() {
    client.hold(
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

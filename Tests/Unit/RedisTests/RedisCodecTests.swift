import RoostBase
import RoostRedis
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Redis' protocol on a connection: both versions, many commands at once, and bytes that make no sense.
@Suite struct RedisCodecTests {
  private var client = RedisDialogue()

  @Test mutating func whatClientsSayFirst() {
    client.hold(
      """
      PING -> +PONG
      PING hello -> $5 hello
      ECHO "a\\x62c \\"d\\"" -> $7 abc "d"
      CLIENT SETINFO LIB-NAME redis-py -> +OK
      CLIENT SETNAME worker -> +OK
      CLIENT GETNAME -> $6 worker
      CLIENT MAINT_NOTIFICATIONS ON -> -ERR unknown subcommand or wrong number of arguments for 'MAINT_NOTIFICATIONS'. Try CLIENT HELP.
      COMMAND DOCS -> *0
      CONFIG GET save -> *0
      AUTH default any -> +OK
      AUTH other any -> -WRONGPASS invalid username-password pair or user is disabled.
      SELECT 0 -> +OK
      TIME -> *2 $10 1800000001 $1 0
      ROLE -> *3 $6 master :0 *0
      LPUSH list x -> -ERR unknown command 'LPUSH', with args beginning with: 'list' 'x' (Roost serves strings, hashes, expiry, transactions, scripts and channels)
      """
    )
    #expect(client.say("AUTH any").hasPrefix("-ERR AUTH <password> called without any password"))
    #expect(client.say("INFO").contains("redis_version:7.0.15"))
    #expect(client.say("QUIT") == "+OK")
    #expect(client.server.isClosed)
  }

  /// Each command counts for whom the client was when it came, also among others of one packet.
  @Test mutating func aPasswordIsATokenOfAUser() throws {
    let name = Array("anna".utf8)
    let rules = ["read", "write"].compactMap { UserRule($0) }
    client.server.run(.user(.set(name, rules)))
    let token = Credential(token: "secret")
    client.server.run(.user(.addToken(user: name, label: [49], ttl: 0, token)))
    // Clients may show it before it matters.
    client.hold(
      """
      AUTH secret -> +OK
      RESET -> +RESET
      AUTH default any -> +OK
      """
    )
    client.server.run(.user(.setAuthEnabled(true, first: Credential(token: "admin"))))
    let refusal =
      "-NOAUTH Authentication required: the password is a token of one of the cluster's users"
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled."
    client.hold(
      """
      PING -> +PONG
      GET a -> \(refusal)
      SET a 1 -> \(refusal)
      AUTH default any -> \(wrong)
      AUTH any -> \(wrong)
      AUTH bert secret -> \(wrong)
      GET a -> \(refusal)
      AUTH anna secret -> +OK
      SET a 1 -> +OK
      RESET -> +RESET
      GET a -> \(refusal)
      """
    )
    #expect(
      client.say("GET a\nAUTH secret\nGET a\nHELLO 2 AUTH default any\nINCR a")
        == "\(refusal) +OK $1 1 \(wrong) :2"
    )
    #expect(client.say("HELLO 3 AUTH anna secret").hasPrefix("%7"))
    client.server.run(.user(.removeToken(user: name, label: [49])))
    client.hold("GET a -> \(refusal)")
  }

  @Test mutating func theThirdVersionHasTypesOfItsOwn() {
    client.hold("HELLO 4 -> -NOPROTO unsupported protocol version")
    let answer = client.say("HELLO 3 AUTH default x SETNAME me")
    #expect(answer.hasPrefix("%7 $6 server $5 redis $7 version $6 7.0.15 $5 proto :3 $2 id :"))
    client.hold(
      """
      CLIENT GETNAME -> $2 me
      GET none -> _
      SET a 1 -> +OK
      SET a 1 NX -> _
      HSET h f 1 -> :1
      HGETALL h -> %1 $1 f $1 1
      WATCH a -> +OK
      SET a 2 -> +OK
      MULTI -> +OK
      EXEC -> _
      """
    )
    #expect(client.say("HELLO 2").hasPrefix("*14 $6 server"))
  }

  @Test mutating func waitSaysHowManyOthersHaveEveryWrite() {
    #expect(client.say("WAIT 1 0") == ":0")
    var status = NodeStatus()
    status.node = NodeID(1)
    status.members = (1...5).map {
      MemberSummary(id: NodeID($0), isVoter: true, address: "", matched: .zero)
    }
    client.server.cluster = ClusterStatus(asked: NodeID(1), nodes: [status])
    #expect(client.say("WAIT 1 0") == ":2")
  }

  // MARK: Many commands at once

  private static let conversation: [UInt8] =
    [
      ["SET", "a", "1"], ["INCR", "a"], ["GET", "a"], ["MULTI"], ["INCR", "a"], ["GET", "a"],
      ["EXEC"], ["HELLO", "3"], ["GET", "none"], ["MGET", "a", "none"], ["DBSIZE"],
      ["SET", "b", "\r\n$1\r\n"], ["GET", "b"], ["EVAL", "return redis.call('get', 'a')", "0"],
      ["FLUSHDB"], ["GET", "a"], ["NONSENSE"],
    ].flatMap { RedisDialogue.array($0) } + Array("ping\r\n\r\nget 'b'\nQUIT\r\nPING\r\n".utf8)

  /// However the network cuts the bytes, the answers are the same and in order.
  @Test func theNetworkMayCutAnywhere() {
    var whole = LoneServer(speaking: RedisCodec())
    let expected = whole.send(Self.conversation)
    #expect(
      RedisDialogue.shown(expected).hasPrefix("+OK :2 $1 2 +OK +QUEUED +QUEUED *2 :3 $1 3 %7")
    )
    #expect(RedisDialogue.shown(expected).hasSuffix("+PONG _ +OK"))
    for place in stride(from: 1, to: Self.conversation.count, by: scaled(5, full: 1)) {
      var server = LoneServer(speaking: RedisCodec())
      let first = server.send(Array(Self.conversation[..<place]))
      let second = server.send(Array(Self.conversation[place...]))
      #expect(first + second == expected, "cut at \(place)")
    }
    var slow = LoneServer(speaking: RedisCodec())
    var answer = ""
    for byte in Self.conversation { answer += slow.send([byte]) }
    #expect(answer == expected)
  }

  @Test mutating func commandsThatCameTogetherAreOneWrite() {
    let commands = (0..<100).flatMap { RedisDialogue.array(["SET", "k\($0)", "x"]) }
    let before = client.server.requestCount
    #expect(client.server.send(commands) == String(repeating: "+OK\r\n", count: 100))
    #expect(client.server.requestCount == before + 1)
    #expect(client.say("DBSIZE") == ":100")
  }

  /// One of them is refused by the cluster: the others are done all the same.
  @Test mutating func oneFailureAmongManyIsItsOwn() {
    let large = String(repeating: "x", count: 1 << 20)
    let commands = [["SET", "a", large], ["SET", "b", large], ["INCR", "a"], ["INCR", "n"]]
    let answer = client.server.send(commands.flatMap { RedisDialogue.array($0) })
    #expect(
      answer
        == "+OK\r\n+OK\r\n-ERR value is not an integer or out of range\r\n:1\r\n"
    )
    let tooLarge = String(repeating: "x", count: CommandLimits.valueByteCount + 1)
    #expect(client.call("SET", "a", tooLarge).hasPrefix("-ERR a key may have 8160 bytes"))
    #expect(client.call("SET", String(repeating: "k", count: 8190), "x").hasPrefix("-ERR a key"))
    #expect(client.call("MSET", "p", "1", "q", tooLarge).hasPrefix("-ERR a key"))
    #expect(client.say("EXISTS p") == ":0", "a command that fails has changed nothing")
    #expect(client.call("STRLEN", "a") == ":\(large.utf8.count)")
  }

  @Test mutating func anAnswerHasALimit() {
    let large = String(repeating: "x", count: 1 << 20)
    let names = (0..<9).map { "k\($0)" }
    for name in names { #expect(client.call("SET", name, large) == "+OK") }
    let answer = client.server.send(RedisDialogue.array(["MGET"] + names))
    #expect(answer == "-ERR the answer would be over 8 MiB: ask for fewer keys at once\r\n")
    // One by one they have room, as fast as the client reads.
    var all = client.server.send(names.flatMap { RedisDialogue.array(["GET", $0]) })
    #expect(all.utf8.count < 6 << 20)
    for _ in 0..<4 { all += client.server.wait(.milliseconds(10)) }
    #expect(all == String(repeating: "$\(large.utf8.count)\r\n\(large)\r\n", count: 9))
  }

  // MARK: Trouble

  @Test(arguments: [
    ("*1\r\n+PING\r\n", "expected '$', got '+'"), ("*-x\r\n", "invalid multibulk length"),
    ("*99999999\r\n", "invalid multibulk length"), ("*1\r\n$-1\r\n", "invalid bulk length"),
    ("*1\r\n$99999999\r\n", "invalid bulk length"),
    ("echo \"x\r\n", "unbalanced quotes in request"),
    (String(repeating: "x", count: 70_000), "too big inline request"),
  ])
  func whatMakesNoSenseEndsTheConnection(bytes: String, reason: String) {
    var server = LoneServer(speaking: RedisCodec())
    let answer = server.send(RedisDialogue.array(["PING"]) + Array(bytes.utf8))
    #expect(answer == "+PONG\r\n-ERR Protocol error: \(reason)\r\n")
    #expect(server.isClosed)
  }

  /// A page in a browser may send a request of any method to any port, with lines of its choice in the body.
  @Test func aRequestOfABrowserRunsNothing() {
    var server = LoneServer(speaking: RedisCodec())
    let request = "PATCH / HTTP/1.1\r\nHost: localhost\r\n\r\nSET a 1\r\n"
    #expect(
      server.send(Array(request.utf8))
        == "-ERR this is HTTP, and not a request that is served here\r\n"
    )
    #expect(server.isClosed && server.state.status.keys == 0)
  }

  @Test mutating func withoutAMajorityCommandsSaySo() {
    client.hold("SET a 1 -> +OK")
    client.server.failure = .noQuorum
    let sentence = "-CLUSTERDOWN no majority of the nodes can be reached: nothing was changed"
    #expect(client.say("GET a") == sentence)
    #expect(client.say("SET a 2") == sentence)
    #expect(client.say("SET a 2 NX") == sentence)
    #expect(client.say("PING") == "+PONG")
    client.server.failure = .leadershipLost
    #expect(client.say("SET a 2").contains("may have taken effect or not"))
    client.server.failure = nil
    client.hold("GET a -> $1 1")
  }

  // MARK: Channels

  @Test mutating func messagesReachWhoeverListens() {
    client.hold(
      """
      SUBSCRIBE news other -> *3 $9 subscribe $4 news :1 *3 $9 subscribe $5 other :2
      PSUBSCRIBE n*s -> *3 $10 psubscribe $3 n*s :3
      GET a -> -ERR Can't execute 'get': only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context
      """
    )
    #expect(client.say("PING") == "*2 $4 pong $0 ")
    let key = "redis/channels/news\0" + "12345678"
    client.server.put(key, "hello")
    let told = RedisDialogue.shown(client.server.wait(.milliseconds(5)))
    #expect(told == "*3 $7 message $4 news $5 hello *4 $8 pmessage $3 n*s $4 news $5 hello")
    client.hold("UNSUBSCRIBE news -> *3 $11 unsubscribe $4 news :2")
    client.server.put(key.dropLast() + "9", "again")
    #expect(client.server.wait(.milliseconds(5)).contains("pmessage"))
    client.hold(
      """
      PUNSUBSCRIBE -> *3 $12 punsubscribe $3 n*s :1
      UNSUBSCRIBE -> *3 $11 unsubscribe $5 other :0
      GET a -> $-1
      """
    )
  }

  /// Over RESP3 a client may do everything while it listens, and hears itself.
  @Test mutating func aMessageIsAKeyForSomeSeconds() {
    _ = client.say("HELLO 3")
    client.hold("SUBSCRIBE c -> >3 $9 subscribe $1 c :1")
    client.hold("PUBLISH c one -> :1")
    client.hold("PUBLISH c two -> :1")
    let told = RedisDialogue.shown(client.server.wait(.milliseconds(5)))
    #expect(told == ">3 $7 message $1 c $3 one >3 $7 message $1 c $3 two")
    #expect(client.server.state.status.keys == 2)
    client.server.pass(.seconds(11))
    #expect(client.server.state.status.keys == 0)
  }
}

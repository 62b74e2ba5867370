import RoostBase
import RoostRedis
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests for RESP2 and RESP3 connections, pipelining, malformed input, and pub/sub.
@Suite struct RedisCodecTests {
  private var client = RedisTestClient()

  @Test mutating func handlesConnectionSetupCommands() {
    client.expectTranscript(
      """
      PING -> +PONG
      PING hello -> $5 hello
      ECHO "a\\x62c \\"d\\"" -> $7 abc "d"
      CLIENT SETINFO LIB-NAME redis-py -> +OK
      CLIENT SETNAME worker -> +OK
      CLIENT GETNAME -> $6 worker
      CLIENT MAINT_NOTIFICATIONS ON -> -ERR unknown subcommand 'MAINT_NOTIFICATIONS'. Try CLIENT HELP.
      COMMAND DOCS -> *0
      CONFIG GET save -> *0
      AUTH default any -> +OK
      AUTH other any -> -WRONGPASS invalid username-password pair or user is disabled.
      SELECT 0 -> +OK
      TIME -> *2 $10 1800000001 $1 0
      ROLE -> *3 $6 master :1 *0
      XADD list x -> -ERR unknown command 'XADD', with args beginning with: 'list' 'x' (Roost supports the commands for locks, semaphores, and rate limiters)
      """
    )
    #expect(client.send("AUTH any").hasPrefix("-ERR AUTH <password> called without any password"))
    #expect(client.send("INFO").contains("redis_version:7.0.15"))
    #expect(client.send("QUIT") == "+OK")
    #expect(client.server.isClosed)
  }

  /// Each command runs with the credential in effect at its position in the pipeline.
  @Test mutating func authAcceptsUserTokenAsPassword() throws {
    let name = Array("anna".utf8)
    let rules = ["read", "write"].compactMap { UserRule($0) }
    client.server.run(.user(.set(name, rules)))
    let token = Credential(token: "secret")
    client.server.run(.user(.addToken(user: name, label: [49], ttl: 0, token)))
    // Clients can authenticate before auth is enabled.
    client.expectTranscript(
      """
      AUTH secret -> +OK
      RESET -> +RESET
      AUTH default any -> +OK
      """
    )
    client.server.run(.user(.setAuthEnabled(true, initialAdmin: Credential(token: "admin"))))
    let noAuthError =
      "-NOAUTH Authentication required: send a token, or a user name and password"
    let wrongPasswordError = "-WRONGPASS invalid username-password pair or user is disabled."
    client.expectTranscript(
      """
      PING -> \(noAuthError)
      GET a -> \(noAuthError)
      SET a 1 -> \(noAuthError)
      AUTH default any -> \(wrongPasswordError)
      AUTH any -> \(wrongPasswordError)
      AUTH bert secret -> \(wrongPasswordError)
      GET a -> \(noAuthError)
      AUTH anna secret -> +OK
      SET a 1 -> +OK
      RESET -> +RESET
      GET a -> \(noAuthError)
      """
    )
    #expect(
      client.send("GET a\nAUTH secret\nGET a\nHELLO 2 AUTH default any\nINCR a")
        == "\(noAuthError) +OK $1 1 \(wrongPasswordError) :2"
    )
    #expect(client.send("HELLO 3 AUTH anna secret").hasPrefix("%7"))
    client.server.run(.user(.removeToken(user: name, label: [49])))
    client.expectTranscript("GET a -> \(noAuthError)")
  }

  @Test mutating func resp3UsesNullAndMapTypes() {
    client.expectTranscript("HELLO 4 -> -NOPROTO unsupported protocol version")
    let reply = client.send("HELLO 3 AUTH default x SETNAME me")
    #expect(reply.hasPrefix("%7 $6 server $5 redis $7 version $6 7.0.15 $5 proto :3 $2 id :"))
    client.expectTranscript(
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
    #expect(client.send("HELLO 2").hasPrefix("*14 $6 server"))
  }

  @Test mutating func waitCommandCountsFollowersNeededForQuorum() {
    #expect(client.send("WAIT 1 0") == ":0")
    var status = NodeStatus()
    status.node = NodeID(1)
    status.members = (1...5).map {
      MemberSummary(id: NodeID($0), isVoter: true, address: "", matchIndex: .zero)
    }
    client.server.cluster = ClusterStatus(responder: NodeID(1), nodes: [status])
    #expect(client.send("WAIT 1 0") == ":2")
  }

  // MARK: Pipelining

  private static let pipeline: [UInt8] =
    [
      ["SET", "a", "1"], ["INCR", "a"], ["GET", "a"], ["MULTI"], ["INCR", "a"], ["GET", "a"],
      ["EXEC"], ["HELLO", "3"], ["GET", "none"], ["MGET", "a", "none"], ["DBSIZE"],
      ["SET", "b", "\r\n$1\r\n"], ["GET", "b"], ["EVAL", "return redis.call('get', 'a')", "0"],
      ["FLUSHDB"], ["GET", "a"], ["NONSENSE"],
    ].flatMap { RedisTestClient.encode($0) } + Array("ping\r\n\r\nget 'b'\nQUIT\r\nPING\r\n".utf8)

  @Test func repliesAreIndependentOfInputFragmentation() {
    var referenceServer = CodecTestServer(codec: RedisCodec())
    let expected = referenceServer.send(Self.pipeline)
    #expect(
      RedisTestClient.flatten(expected).hasPrefix("+OK :2 $1 2 +OK +QUEUED +QUEUED *2 :3 $1 3 %7")
    )
    #expect(RedisTestClient.flatten(expected).hasSuffix("+PONG _ +OK"))
    for offset in stride(from: 1, to: Self.pipeline.count, by: scaled(5, full: 1)) {
      var server = CodecTestServer(codec: RedisCodec())
      let first = server.send(Array(Self.pipeline[..<offset]))
      let second = server.send(Array(Self.pipeline[offset...]))
      #expect(first + second == expected, "split at offset \(offset)")
    }
    var byteByByteServer = CodecTestServer(codec: RedisCodec())
    var reply = ""
    for byte in Self.pipeline { reply += byteByByteServer.send([byte]) }
    #expect(reply == expected)
  }

  @Test mutating func pipelinedCommandsCommitAsSingleWrite() {
    let commands = (0..<100).flatMap { RedisTestClient.encode(["SET", "k\($0)", "x"]) }
    let initialRequestCount = client.server.requestCount
    #expect(client.server.send(commands) == String(repeating: "+OK\r\n", count: 100))
    #expect(client.server.requestCount == initialRequestCount + 1)
    #expect(client.send("DBSIZE") == ":100")
  }

  /// When the cluster rejects one command in a batch, the others still succeed.
  @Test mutating func failedCommandDoesNotAffectRestOfPipeline() {
    let largeValue = String(repeating: "x", count: 1 << 20)
    let commands = [
      ["SET", "a", largeValue], ["SET", "b", largeValue], ["INCR", "a"], ["INCR", "n"],
    ]
    let reply = client.server.send(commands.flatMap { RedisTestClient.encode($0) })
    #expect(
      reply
        == "+OK\r\n+OK\r\n-ERR value is not an integer or out of range\r\n:1\r\n"
    )
    let tooLarge = String(repeating: "x", count: CommandLimits.valueByteCount + 1)
    #expect(
      client.call("SET", "a", tooLarge).hasPrefix("-ERR request too large: limits are 8160 bytes")
    )
    #expect(
      client.call("SET", String(repeating: "k", count: 8190), "x").hasPrefix(
        "-ERR request too large"
      )
    )
    #expect(client.call("MSET", "p", "1", "q", tooLarge).hasPrefix("-ERR request too large"))
    #expect(client.send("EXISTS p") == ":0", "a failed MSET must not write any key")
    #expect(client.call("STRLEN", "a") == ":\(largeValue.utf8.count)")
  }

  @Test mutating func rejectsReplyOverSizeLimit() {
    let largeValue = String(repeating: "x", count: 1 << 20)
    let names = (0..<9).map { "k\($0)" }
    for name in names { #expect(client.call("SET", name, largeValue) == "+OK") }
    let reply = client.server.send(RedisTestClient.encode(["MGET"] + names))
    #expect(reply == "-ERR reply exceeds 8 MiB: request fewer keys\r\n")
    // Individual GETs stay under the limit.
    let replies = client.server.send(names.flatMap { RedisTestClient.encode(["GET", $0]) })
    #expect(
      replies == String(repeating: "$\(largeValue.utf8.count)\r\n\(largeValue)\r\n", count: 9)
    )
  }

  // MARK: Errors

  @Test(arguments: [
    ("*1\r\n+PING\r\n", "expected '$', got '+'"), ("*-x\r\n", "invalid multibulk length"),
    ("*99999999\r\n", "invalid multibulk length"), ("*1\r\n$-1\r\n", "invalid bulk length"),
    ("*1\r\n$99999999\r\n", "invalid bulk length"),
    ("echo \"x\r\n", "unbalanced quotes in request"),
    (String(repeating: "x", count: 70_000), "too big inline request"),
  ])
  func protocolErrorClosesConnection(bytes: String, reason: String) {
    var server = CodecTestServer(codec: RedisCodec())
    let reply = server.send(RedisTestClient.encode(["PING"]) + Array(bytes.utf8))
    #expect(reply == "+PONG\r\n-ERR Protocol error: \(reason)\r\n")
    #expect(server.isClosed)
  }

  /// A web page can make a browser send an HTTP request to any port, with commands in the body.
  @Test func rejectsCommandsEmbeddedInHTTPRequest() {
    var server = CodecTestServer(codec: RedisCodec())
    let request = "PATCH / HTTP/1.1\r\nHost: localhost\r\n\r\nSET a 1\r\n"
    #expect(
      server.send(Array(request.utf8))
        == "-ERR unsupported HTTP request\r\n"
    )
    #expect(server.isClosed && server.state.status.keys == 0)
  }

  @Test mutating func reportsClusterDownWithoutQuorum() {
    client.expectTranscript("SET a 1 -> +OK")
    client.server.failure = .noQuorum
    let clusterDownError = "-CLUSTERDOWN cannot reach a quorum of nodes: no changes were made"
    for command in ["GET a", "SET a 2", "SET a 2 NX", "EVAL 'return 1' 0"] {
      #expect(client.send(command) == clusterDownError && client.server.isClosed)
      client.server.reconnect(codec: RedisCodec())
    }
    #expect(client.send("PING") == "+PONG")
    client.server.failure = .leadershipLost
    #expect(client.send("SET a 2").contains("may have been applied"))
    client.server.failure = nil
    client.expectTranscript("GET a -> $1 1")
  }

  // MARK: Pub/sub

  @Test mutating func deliversMessagesToChannelAndPatternSubscribers() {
    client.expectTranscript(
      """
      SUBSCRIBE news other -> *3 $9 subscribe $4 news :1 *3 $9 subscribe $5 other :2
      PSUBSCRIBE n*s -> *3 $10 psubscribe $3 n*s :3
      GET a -> -ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context
      """
    )
    #expect(client.send("PING") == "*2 $4 pong $0 ")
    let key = "redis/channels/news\0" + "12345678"
    client.server.put(key, "hello")
    let messages = RedisTestClient.flatten(client.server.wait(.milliseconds(5)))
    #expect(messages == "*3 $7 message $4 news $5 hello *4 $8 pmessage $3 n*s $4 news $5 hello")
    client.expectTranscript("UNSUBSCRIBE news -> *3 $11 unsubscribe $4 news :2")
    client.server.put(key.dropLast() + "9", "again")
    #expect(client.server.wait(.milliseconds(5)).contains("pmessage"))
    client.expectTranscript(
      """
      PUNSUBSCRIBE -> *3 $12 punsubscribe $3 n*s :1
      UNSUBSCRIBE -> *3 $11 unsubscribe $5 other :0
      GET a -> $-1
      """
    )
  }

  /// A RESP3 client can run any command while subscribed, and receives its own messages.
  @Test mutating func publishStoresMessageAsExpiringKey() {
    _ = client.send("HELLO 3")
    client.expectTranscript("SUBSCRIBE c -> >3 $9 subscribe $1 c :1")
    client.expectTranscript("PUBLISH c one -> :1")
    client.expectTranscript("PUBLISH c two -> :1")
    let messages = RedisTestClient.flatten(client.server.wait(.milliseconds(5)))
    #expect(messages == ">3 $7 message $1 c $3 one >3 $7 message $1 c $3 two")
    #expect(client.server.state.status.keys == 2)
    client.server.advanceTime(.seconds(11))
    #expect(client.server.state.status.keys == 0)
  }
}

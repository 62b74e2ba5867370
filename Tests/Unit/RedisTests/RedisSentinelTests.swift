import RoostBase
import RoostCodec
import RoostRedis
import RoostWire
import Testing

/// Sentinel discovery on node 1 of a three-node cluster.
@Suite struct RedisSentinelTests {
  private var driver = RedisCodecDriver()

  init() {
    driver.context.node.node = NodeID(1)
    driver.context.node.leader = NodeID(2)
    driver.context.node.members = [
      NodeInfo.Member(id: NodeID(1), address: "a:1"),
      NodeInfo.Member(id: NodeID(2), address: "b:2"),
      NodeInfo.Member(id: NodeID(3), address: "[::3]:3"),
    ]
  }

  /// Sends a command, answers its quorum check if it makes one, and returns the reply.
  private mutating func send(_ line: String, hasQuorum: Bool = true) -> String {
    driver.parse(Array("\(line)\r\n".utf8))
    if let request = driver.output.requests.first, request.kind == .query {
      let success = Reply.inspection(.users(isAuthEnabled: false, []))
      driver.reply(hasQuorum ? success : .failure(Failure(.noQuorum)), to: request)
    }
    return driver.readText()
  }

  /// Changes the leader and returns the messages that follow.
  private mutating func elect(_ leader: UInt64) -> String {
    driver.context.node.leader = NodeID(leader)
    return wait(.seconds(1)) + wait(.seconds(1))
  }

  /// Advances the clock, fires the codec's timer, and returns the messages.
  private mutating func wait(_ duration: Duration) -> String {
    driver.context.now = driver.context.now.advanced(by: duration)
    driver.codec.tick(context: &driver.context, outbox: &driver.outbox, into: &driver.output)
    return driver.readText()
  }

  @Test mutating func sentinelReportsLeaderAddress() {
    #expect(send("SENTINEL get-master-addr-by-name roost") == "*2 $1 b $1 2")
    #expect(elect(3) == "")
    #expect(send("SENTINEL get-master-addr-by-name roost") == "*2 $3 ::3 $1 3")
    #expect(send("SENTINEL MASTERS").hasPrefix("*1 *20 $4 name $5 roost $2 ip $3 ::3 $4 port $1 3"))
    #expect(send("SENTINEL CKQUORUM roost").hasPrefix("+OK"))
  }

  @Test mutating func sentinelListsOtherNodesAndNoReplicas() {
    let words = send("SENTINEL SENTINELS roost").split(separator: " ")
    #expect(words.first == "*2" && words.contains("b") && words.contains("::3"))
    #expect(send("SENTINEL REPLICAS roost") == "*0")
  }

  @Test mutating func sentinelRejectsUnknownServiceAndSubcommand() {
    #expect(send("SENTINEL GET-MASTER-ADDR-BY-NAME other") == "*-1")
    #expect(send("SENTINEL MASTER other") == "-ERR No such master with that name")
    #expect(send("SENTINEL MASTER").hasPrefix("-ERR wrong number of arguments"))
    #expect(send("SENTINEL FAILOVER roost").hasPrefix("-ERR unknown subcommand"))
  }

  @Test mutating func sentinelNamesNoMasterWithoutQuorum() {
    #expect(send("SENTINEL MASTERS", hasQuorum: false) == "*0")
    #expect(send("SENTINEL CKQUORUM roost", hasQuorum: false).hasPrefix("-NOQUORUM"))
    for subcommand in ["MASTER", "GET-MASTER-ADDR-BY-NAME"] {
      driver.codec = RedisCodec()
      driver.output.shouldClose = false
      #expect(send("PING\r\nSENTINEL \(subcommand) roost\r\nPING", hasQuorum: false) == "+PONG")
      #expect(driver.output.shouldClose)
    }
  }

  @Test mutating func switchMasterIsAnnouncedOncePerLeaderChange() {
    #expect(send("SUBSCRIBE +switch-master") == "*3 $9 subscribe $14 +switch-master :1")
    #expect(elect(2) == "")
    #expect(elect(0) == "")
    #expect(elect(1) == "*3 $7 message $14 +switch-master $13 roost b 2 a 1")
    #expect(elect(1) == "")
    #expect(send("UNSUBSCRIBE") == "*3 $11 unsubscribe $14 +switch-master :0")
    #expect(driver.codec.nextDeadline == .distantFuture)
  }

  @Test mutating func switchMasterIsDelayedUntilPendingQueriesHaveFinished() {
    _ = send("SUBSCRIBE +switch-master")
    driver.context.node.leader = NodeID(1)
    #expect(wait(.milliseconds(100)) + wait(.milliseconds(900)) == "")
    #expect(wait(.milliseconds(100)).hasSuffix("roost b 2 a 1"))
  }

  @Test(arguments: [
    (ErrorCode.noQuorum, true, true), (.shuttingDown, true, true), (.leadershipLost, false, true),
    (.leadershipLost, true, false), (.busy, true, false),
  ])
  mutating func closesConnectionOnlyIfAnotherNodeMayServeIt(
    code: ErrorCode,
    hasLeader: Bool,
    closes: Bool
  ) throws {
    driver.context.node.service = hasLeader ? .serving : .leaderless(since: driver.context.now)
    driver.parse(Array("SET a 1\r\n".utf8))
    driver.reply(.failure(Failure(code)), to: try #require(driver.output.requests.first))
    #expect(driver.readText().prefix(1) == (code == .shuttingDown ? "" : "-"))
    #expect(driver.output.shouldClose == closes)
  }

  @Test mutating func loginWithoutQuorumClosesConnectionWithoutReply() {
    #expect(send("AUTH default secret", hasQuorum: false) == "" && driver.output.shouldClose)
  }

  @Test mutating func removedNodeClosesConnectionOnLoginThatItCannotCheck() {
    driver.context.gate.isValid = { _ in false }
    driver.context.gate.connection.rejection = Failure(.notMember)
    driver.parse(Array("AUTH app secret\r\n".utf8))
    driver.context.gate.connection.endWait()
    driver.codec.resume(context: &driver.context, outbox: &driver.outbox, into: &driver.output)
    #expect(driver.readText() == "" && driver.output.shouldClose)
  }

  @Test mutating func commandsFailFastOnlyDuringKnownOutage() throws {
    func failOnNewConnection() throws -> Duration {
      driver.codec = RedisCodec()
      driver.parse(Array("GET a\r\n".utf8))
      let request = try #require(driver.output.requests.first)
      driver.reply(.failure(Failure(.noQuorum)), to: request)
      return request.retryTimeout
    }
    driver.context.node.service = .leaderless(since: driver.context.now)
    #expect(try failOnNewConnection() == .seconds(10))
    driver.context.now = driver.context.now.advanced(by: .seconds(60))
    #expect(try failOnNewConnection() == .milliseconds(100))
    driver.context.node.service = .serving
    #expect(try failOnNewConnection() == .seconds(10))
  }

  @Test mutating func switchMasterCoversElectionBetweenQueryAndSubscription() {
    _ = send("SENTINEL GET-MASTER-ADDR-BY-NAME roost")
    _ = elect(1)
    _ = send("SUBSCRIBE +switch-master")
    #expect(elect(1).hasSuffix("roost b 2 a 1"))
  }
}

import RoostBase
import RoostCodec
@testable import RoostRedis
import RoostStore
import RoostWire
import TestSupport
import Testing

@Suite struct RedisBlockingPopTests {
  /// The stored encoding of a list whose only element is `x`.
  private static let list = "\0RL\u{1}\0\0\0x"

  private var client = RedisTestClient()

  private mutating func wait(milliseconds: Int) -> String {
    RedisTestClient.flatten(client.server.wait(.milliseconds(milliseconds)))
  }

  private mutating func setRules(_ rules: String...) {
    client.server.run(.user(.set(Array("app".utf8), rules.compactMap { UserRule($0) })))
  }

  private mutating func logIn() {
    let user = Array("app".utf8)
    setRules("write redis/0/", "read redis/channels/app:")
    client.server.run(.user(.addToken(user: user, label: user, ttl: 0, Credential(token: "app"))))
    client.server.run(.user(.setAuthEnabled(true, initialAdmin: Credential(token: "admin"))))
    client.expectTranscript("AUTH app -> +OK")
  }

  @Test mutating func popsFirstNonemptyListWithoutWaiting() {
    client.expectTranscript(
      """
      RPUSH b 1 2 3 -> :3
      BLPOP a b 0 -> *2 $1 b $1 1
      BRPOP a b 0 -> *2 $1 b $1 3
      BLPOP a -1 -> -ERR timeout is negative
      BLPOP a x -> -ERR timeout is not a float or out of range
      """
    )
  }

  @Test mutating func waitsWithoutPollingAndHoldsBackLaterCommands() {
    #expect(client.send("INCR n\nBLPOP a b 0\nINCR n") == ":1")
    let readCount = client.server.readLevels.count
    #expect(wait(milliseconds: 60_000) == "")
    #expect(client.server.readLevels.count == readCount)
    client.server.put("redis/0/b", Self.list)
    #expect(wait(milliseconds: 1) == "*2 $1 b $1 x :2")
    client.expectTranscript("EXISTS b -> :0")
  }

  /// Regression test: a client that disconnected behind unread input still took an element.
  @Test mutating func failsInsteadOfPoppingWhileInputIsBacklogged() {
    #expect(client.send("BLPOP a 0") == "")
    client.server.isInputBacklogged = true
    client.server.put("redis/0/a", Self.list)
    #expect(wait(milliseconds: 1).hasPrefix("-ERR too much input"))
    client.expectTranscript("LLEN a -> :1")
  }

  @Test mutating func seesPushBetweenReadAndWatch() {
    let put = Put(key: Array("redis/0/a".utf8), value: Array(Self.list.utf8))
    client.server.commandAfterNextRead = .operation(.put(put))
    client.expectTranscript("BLPOP a 0 -> *2 $1 a $1 x")
  }

  @Test mutating func keepsDeadlineAcrossWakeupsAndLeavesLaterElements() {
    #expect(client.send("BLPOP a 0.5\nBLPOP b 0.5") == "")
    #expect(wait(milliseconds: 400) == "")
    client.server.put("redis/0/a", "not a list")
    #expect(wait(milliseconds: 99) == "")
    #expect(wait(milliseconds: 1) == "*-1")
    client.server.put("redis/0/a", Self.list)
    #expect(wait(milliseconds: 499) == "")
    #expect(wait(milliseconds: 1) == "*-1")
    client.expectTranscript("LLEN a -> :1")
  }

  @Test mutating func keepsWaitingIfAnotherClientWinsElement() {
    #expect(client.send("BLPOP a 0") == "")
    client.server.put("redis/0/a", Self.list)
    client.server.concurrentWrite = ("redis/0/a", "taken")
    #expect(wait(milliseconds: 100) == "")
    client.server.put("redis/0/a", Self.list)
    #expect(wait(milliseconds: 1) == "*2 $1 a $1 x")
  }

  @Test func sharedBatchSkipsPopOfDisconnectedClient() {
    var driver = RedisCodecDriver()
    let deadline = driver.context.now.advanced(by: .seconds(10))
    var batch = RedisBatch(sharedUntil: deadline, firstCorrelationID: 1)
    for key in ["gone", "waiting"] {
      let command = RedisCommand(["BLPOP", key, "0"].map { Array($0.utf8) })
      batch.addClient([command], session: RedisSession(id: 1))
    }
    batch.cancelBlockingPops(ofClient: 0)
    var output = CodecOutput()
    _ = batch.advance(from: RedisSession(id: 1), &driver.context, &output)
    let reads = String(decoding: output.requestBodies, as: UTF8.self)
    #expect(reads.contains("waiting") && !reads.contains("gone"))
  }

  @Test mutating func doesNotBlockInTransactionOrScript() {
    #expect(client.send("MULTI\nBLPOP a 0\nEXEC") == "+OK +QUEUED *1 *-1")
    let reply = client.call("EVAL", "return redis.call('BLPOP', 'a', 0)", "0")
    #expect(reply.hasPrefix("-ERR This Redis command is not allowed from script"))
  }

  @Test mutating func releasesWatchesAndReportsWatchLimit() {
    client.server.maxWatches = 2
    for _ in 0..<3 {
      #expect(client.send("BLPOP a b 0.01") == "")
      #expect(wait(milliseconds: 10) == "*-1")
    }
    #expect(client.send("BLPOP a b c 0").hasPrefix("-ERR"))
    #expect(client.send("BLPOP a b 0") == "")
  }

  @Test mutating func failsWhenPermissionIsLost() {
    logIn()
    #expect(client.send("BLPOP a 0") == "")
    setRules("write redis/1/")
    #expect(wait(milliseconds: 1).hasPrefix("-NOPERM"))
    client.expectTranscript("PING -> +PONG")
  }

  @Test mutating func pubsubRequiresPermissionForChannels() {
    logIn()
    client.expectTranscript("PUBSUB CHANNELS app:* -> *0\nPUBSUB NUMSUB app:1 -> *2 $5 app:1 :0")
    for command in ["PUBSUB CHANNELS", "PUBSUB NUMSUB other", "PUBSUB NUMPAT"] {
      #expect(client.send(command).hasPrefix("-NOPERM"), "\(command)")
    }
  }
}

import RoostBase
@testable import RoostRedis
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Locks, scripts, and pipelines for a user who can write only keys that start with `app:`.
@Suite struct RedisPermissionTests {
  private var client = RedisTestClient()
  private let permissionError = "-NOPERM \(ErrorCode.permissionDenied.message)"
  /// The SHA-1 digest of `return 1`.
  private let digest = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"

  init() {
    let users = [
      ("app", ["write redis/0/app:", "read redis/channels/app:"]), ("peer", ["inherit app"]),
      ("other", ["write redis/1/"]), ("reader", ["read redis/"]), ("app/x", ["write redis/2/"]),
    ]
    for (name, rules) in users {
      let user = Array(name.utf8)
      client.server.run(.user(.set(user, rules.compactMap { UserRule($0) })))
      client.server.run(.user(.addToken(user: user, label: user, ttl: 0, Credential(token: name))))
    }
    client.server.run(.user(.setAuthEnabled(true, initialAdmin: Credential(token: "admin"))))
    client.expectTranscript("AUTH app -> +OK")
  }

  /// Sends commands and returns the replies without the explanations of permission errors.
  private mutating func sendIgnoringReasons(_ commands: String) -> String {
    client.send(commands).replacing(
      #/: user 'app' lacks the '\w+' permission for \w+ '[^']*'/#,
      with: ""
    )
  }

  @Test mutating func permissionErrorNamesUserAndKeyOnOneLine() {
    let reason = #"user 'app' lacks the 'read' permission for key 'redis/0/a\x0d\x0ab'"#
    #expect(client.call("GET", "a\r\nb") == "\(permissionError): \(reason)")
  }

  /// Connects to a node with the same replicated state and an empty script cache.
  private mutating func switchNode() {
    let state = client.server.state
    client = RedisTestClient()
    client.server.state = state
    _ = client.server.wait(.milliseconds(1))
    client.expectTranscript("AUTH app -> +OK")
  }

  @Test mutating func userAcquiresExtendsAndReleasesLock() {
    let script = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call(unpack(ARGV, 2))"
    let digest = client.call("SCRIPT", "LOAD", script).suffix(40)
    switchNode()
    client.expectTranscript(
      """
      SET app:lock me NX EX 30 -> +OK
      SCRIPT EXISTS \(digest) -> *1 :1
      EVALSHA \(digest) 1 app:lock me expire app:lock 60 -> :1
      AUTH peer -> +OK
      SET app:lock you NX EX 30 -> $-1
      TTL app:lock -> :60
      AUTH app -> +OK
      EVALSHA \(digest) 1 app:lock me del app:lock -> :1
      """
    )
  }

  @Test mutating func readingLeaseTTLRequiresAccessToAttachedKey() throws {
    client.expectTranscript("SET app:lock me EX 30 -> +OK")
    func read(_ query: Query, as token: String) throws -> Reply {
      var bytes: [UInt8] = []
      client.server.state.read(query.encoded().span, by: Credential(token: token), into: &bytes)
      return try Reply(decodingAll: bytes)
    }
    let get = Get(key: Array("redis/0/app:lock".utf8))
    guard case .value(_, let entry?) = try read(.get(get), as: "app") else {
      Issue.record("lock not found")
      return
    }
    func isDenied(limit: UInt32, as token: String) throws -> Bool {
      let reply = try read(.lease(entry.lease, limit: limit), as: token)
      return if case .failure(let failure) = reply { failure.code == .permissionDenied } else {
        false
      }
    }
    #expect(try !isDenied(limit: 0, as: "app"))
    #expect(try isDenied(limit: 1, as: "app"))
    #expect(try isDenied(limit: 0, as: "other"))
  }

  @Test mutating func scriptsRequireAuthentication() {
    client.expectTranscript("EVAL 'return 1' 0 -> :1")
    for command in [
      "EVAL 'return 1' 0", "EVALSHA \(digest) 0", "SCRIPT LOAD 'return 1'", "SCRIPT FLUSH",
      "SCRIPT EXISTS \(digest)", "SET app:k 1",
    ] {
      #expect(client.send("AUTH app\nRESET\n" + command).hasPrefix("+OK +RESET -NOAUTH"))
    }
    #expect(client.server.state.status.keys == 0)
  }

  @Test mutating func readOnlyUserLoadsScriptWithoutStoringIt() {
    let reply = client.send("AUTH reader\nSCRIPT LOAD 'return 1'\nEVALSHA_RO \(digest) 0")
    #expect(reply == "+OK $40 \(digest) :1")
    #expect(client.server.state.status.keys == 0)
  }

  /// Sends `DEL` as an array, because it is too long for an inline command.
  private mutating func delete(_ numbers: Range<Int>) -> String {
    let command = RedisTestClient.encode(["DEL"] + numbers.map { "app:\($0)" })
    return RedisTestClient.flatten(client.server.send(command))
  }

  @Test mutating func oversizedTransactionCommitsNothing() {
    #expect(client.send("MULTI\nSET app:first 1") == "+OK +QUEUED")
    #expect(delete(0..<10_000) == "+QUEUED")
    #expect(client.send("EXEC").hasPrefix("-ERR transaction exceeds"))
    #expect(client.server.state.status.keys == 0)
  }

  @Test(.slow, arguments: ["redis.call(", "redis.pcall(", "pcall(redis.call, "])
  mutating func oversizedScriptDiscardsTransaction(call: String) {
    let script = "for i = 1, 2 do \(call)'set', 'app:' .. i, 1) end"
    #expect(client.send("MULTI") == "+OK")
    #expect(delete(1..<10_000) == "+QUEUED")
    let reply = client.send("EVAL \"\(script)\" 0\nEXEC")
    #expect(reply.hasPrefix("+QUEUED -ERR transaction exceeds"))
    #expect(client.server.state.status.keys == 0)
  }

  @Test mutating func readOnlyScriptStoresNoScanCursor() {
    for index in 0..<600 { client.server.put("redis/0/\(index)", "value") }
    let reply = client.send("AUTH admin\nEVAL_RO \"return redis.call('scan', 0)\" 0")
    #expect(reply.contains("read-only scripts") && client.server.state.status.keys == 600)
  }

  @Test(arguments: ["INCR app:n", "SET app:n 1", "DEL app:a app:b"])
  mutating func rejectsCachedReplyOfAnotherRequest(command: String) {
    client.server.nextCommandOverride = .operation(.transaction(TransactionOperation(then: [])))
    #expect(client.send(command) == "-ERR unexpected reply from the node")
  }

  @Test mutating func readSucceedsWhenLeasedKeyIsDeletedConcurrently() throws {
    let key = Array("redis/0/app:k".utf8)
    client.server.run(.grantNamedLease(id: 77, ttl: 60_000))
    let options = WriteOptions(lifetime: .lease(77))
    client.server.run(.operation(.put(Put(key: key, value: [118], options: options))))
    client.expectTranscript("GET app:k -> $1 v")
    client.server.commandAfterNextRead = .operation(.delete(Delete(key: key)))
    #expect(client.send("GET app:k") + client.server.wait(.milliseconds(50)) == "$-1\r\n")
  }

  @Test mutating func deniedReadFailsSuspendedScriptAndNothingElse() {
    let script = "redis.call('incr', 'app:n') redis.pcall('get', ARGV[1]) return 1"
    let commands = "EVAL \"\(script)\" 0 app:a\nEVAL \"\(script)\" 0 secret\nGET app:n"
    #expect(sendIgnoringReasons(commands) == ":1 \(permissionError) $1 1")
  }

  @Test mutating func treatsForgedScriptAsMissingUntilOriginalIsLoaded() {
    client.server.put("redis-scripts/app/" + digest, "return 2")
    #expect(client.send("EVALSHA \(digest) 0").hasPrefix("-NOSCRIPT"))
    let exists = "SCRIPT EXISTS \(digest)"
    #expect(
      client.send("\(exists)\nSCRIPT LOAD 'return 1'\n\(exists)") == "*1 :0 $40 \(digest) *1 :1"
    )
    switchNode()
    client.expectTranscript("EVALSHA \(digest) 0 -> :1")
  }

  @Test(arguments: ["peer", "other", "reader", "admin", "app/x"])
  mutating func scriptsAreInvisibleToOtherUsers(token: String) {
    client.expectTranscript("SCRIPT LOAD 'return 1' -> $40 \(digest)")
    client.expectTranscript(
      """
      AUTH \(token) -> +OK
      SCRIPT EXISTS \(digest) -> *1 :0
      EVALSHA \(digest) 0 -> -NOSCRIPT No matching script. Please use EVAL.
      SCRIPT FLUSH -> +OK
      AUTH app -> +OK
      EVALSHA \(digest) 0 -> :1
      """
    )
    switchNode()
    client.expectTranscript("EVALSHA \(digest) 0 -> :1")
  }

  @Test mutating func scriptFlushRemovesOnlyOwnScripts() {
    _ = client.send("SCRIPT LOAD 'return 1'\nAUTH app/x\nSCRIPT LOAD 'return 1'\nAUTH app")
    #expect(client.send("SCRIPT FLUSH\nSCRIPT EXISTS \(digest)") == "+OK *1 :0")
    switchNode()
    #expect(client.send("AUTH app/x\nEVALSHA \(digest) 0") == "+OK :1")
  }

  /// SCRIPT FLUSH commits with the node's credential, which no other write may inherit.
  @Test mutating func rolledBackScriptFlushGrantsNoPermissions() {
    let key = String(repeating: "k", count: RedisLimits.maxNameBytes + 1)
    let reply = sendIgnoringReasons("MULTI\nSCRIPT FLUSH\nGET \(key)\nEXEC\nSET secret 1")
    #expect(reply.contains("-ERR request too large") && reply.hasSuffix(permissionError))
    #expect(client.server.state.status.keys == 0)
  }

  @Test mutating func scriptCacheEvictsOnlyOwnScripts() {
    client.expectTranscript("EVAL 'return 1' 0 -> :1")
    let others = (0..<ScriptCache.maxScriptsPerUser).map { "EVAL 'return -\($0)' 0\n" }.joined()
    _ = client.send("AUTH reader\nEVAL 'return 1' 0\n\(others)")
    #expect(client.send("SCRIPT EXISTS \(digest)") == "*1 :0")
    #expect(client.send("AUTH app\nEVALSHA \(digest) 0") == "+OK :1")
  }

  @Test mutating func storedScriptsAreLimitedPerUser() {
    for index in 1..<RedisLimits.maxStoredScriptsPerUser {
      client.server.put("redis-scripts/app/\(index)", "return")
    }
    for _ in 0..<2 { client.expectTranscript("SCRIPT LOAD 'return 1' -> $40 \(digest)") }
    switchNode()
    #expect(client.send("SCRIPT LOAD 'return 2'").hasPrefix("-ERR too many stored scripts"))
    #expect(client.server.state.status.keys == RedisLimits.maxStoredScriptsPerUser)
    #expect(client.send("AUTH other\nSCRIPT LOAD 'return 2'").hasPrefix("+OK $40"))
  }

  @Test mutating func scanCursorBelongsToItsUser() {
    let rules = ["read redis/0/"].compactMap { UserRule($0) }
    client.server.run(.user(.set(Array("app".utf8), rules)))
    for index in 0..<513 { client.server.put("redis/0/\(index)", "value") }
    let cursor = client.send("SCAN 0").split(separator: " ")[2]
    #expect(client.send("AUTH admin\nSCAN \(cursor)").hasPrefix("+OK -ERR cursor not found"))
    client.server.run(.user(.set(Array("other".utf8), rules)))
    _ = client.send("AUTH other" + String(repeating: "\nSCAN 0 MATCH *x", count: 256))
    #expect(client.send("AUTH app\nSCAN \(cursor)") == "+OK *2 $1 0 *1 $2 99")
  }

  private static let forbiddenCommands = [
    "GET secret", "SET secret 1", "PUBLISH c 1",
    "EVAL \"redis.call('incr', 'app:n') return redis.pcall('get', 'secret')\" 0",
    "EVAL \"redis.call('incr', 'app:n') redis.call('set', 'secret', 1)\" 0",
  ]

  @Test(arguments: forbiddenCommands + ["KEYS *", "FLUSHALL", "WATCH secret", "SUBSCRIBE app:c c"])
  mutating func deniedCommandDoesNotAffectRestOfPipeline(command: String) {
    let reply = sendIgnoringReasons("SCRIPT LOAD 'return 1'\nINCR app:n\n\(command)\nGET app:n")
    #expect(reply == "$40 \(digest) :1 \(permissionError) $1 1")
  }

  @Test(arguments: forbiddenCommands) mutating func deniedCommandDiscardsTransaction(
    command: String
  ) {
    let reply = sendIgnoringReasons("INCR app:n\nMULTI\nINCR app:n\n\(command)\nEXEC\nGET app:n")
    #expect(reply == ":1 +OK +QUEUED +QUEUED \(permissionError) $1 1")
  }

  @Test mutating func loadsScriptInsideTransaction() {
    let reply = client.send("MULTI\nINCR app:n\nSCRIPT LOAD 'return 1'\nEVALSHA \(digest) 0\nEXEC")
    #expect(reply.hasSuffix("*3 :1 $40 \(digest) :1"))
  }

  @Test mutating func deniedSubscribeReleasesItsWatches() {
    let rules: [UserRule] = [.read(Array("redis/channels/a".utf8)), .limit(.watches, 1)]
    client.server.run(.user(.set(Array("app".utf8), rules)))
    let reply = sendIgnoringReasons("SUBSCRIBE a b\nSUBSCRIBE a")
    #expect(reply == "\(permissionError) *3 $9 subscribe $1 a :1")
  }
}

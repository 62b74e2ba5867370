import RoostBase
import RoostWire

extension LedgerScenario {
  private static func command(_ words: String..., and more: [String] = []) -> [UInt8] {
    let arguments = (words + more).map { "$\($0.utf8.count)\r\n\($0)\r\n" }
    return Array("*\(arguments.count)\r\n\(arguments.joined())".utf8)
  }

  private static func names(_ count: Int) -> [String] { (0..<count).map { "k\($0)" } }

  private static func set(_ key: String, _ value: [UInt8]) -> Command {
    .operation(.put(Put(key: Array("redis/0/\(key)".utf8), value: value)))
  }

  /// A value whose reply fills the outbox, so that the replies after it stay queued.
  private static var plug: Command { .put("redis/0/plug", byteCount: 270_000) }

  static var redis: [Self] { sessions + replies + scripts + scriptSequences + workers }

  private static var sessions: [Self] {
    let key = "redis/channels/k\0" + "12345678"
    let event = [UInt8].event(for: [1], key: key, changeCount: 2000)
    let subscribe: [Action] = [.send(command("SUBSCRIBE", "k")), .read(0)]
    let user = Array("app".utf8)
    let role = Array("role".utf8)
    let rules = names(120).map { UserRule.read(Array(($0 + "/".times(1000)).utf8)) }
    let loop = command("EVAL", "for i = 1, 2e5 do end", "0")
    return [
      Self("long rules", kilobytes: 1, [.send(command("AUTH", "app")), .send(loop)]).after(
        .user(.set(role, Array(rules[..<60]))),
        .user(.set(user, Array(rules[60...]) + [.inherit(role)])),
        .user(.addToken(user: user, label: user, ttl: 0, Credential(token: "app")))
      ),
      Self("Redis upload", kilobytes: 580, .sendingPartly(command("SET", "k", "v".times(600_000)))),
      Self("Redis arguments", kilobytes: 400, .sendingPartly(command("MGET", and: names(9000)))),
      Self("Redis waiting reads", kilobytes: 400, [.send(command("MGET", and: names(5000)))])
        .withoutLeader,
      Self("Redis waiting writes", kilobytes: 400, [.send(command("DEL", and: names(5000)))])
        .withoutLeader,
      Self(
        "MULTI",
        kilobytes: 300,
        [
          .send(
            command("CLIENT", "SETNAME", "k") + command("MULTI") + command("GET", "k").times(2000)
          ), .send(command("DISCARD")),
        ]
      ),
      Self(
        "WATCH",
        kilobytes: 300,
        [.send(command("WATCH", and: names(2000))), .send(command("UNWATCH"))]
      ),
      Self(
        "PSUBSCRIBE",
        kilobytes: 300,
        [.send(command("PSUBSCRIBE", "*", and: names(500))), .send(command("PUNSUBSCRIBE"))]
      ),
      Self("BLPOP", kilobytes: 200, clients: 4, [.send(command("BLPOP", and: names(128) + ["0"]))]),
      Self(
        "large messages",
        kilobytes: 1000,
        subscribe + [.events(event, count: 10), .read(200_000)]
      ),
      Self(
        "unmatched messages",
        kilobytes: 100,
        subscribe + [.send(command("PING")), .events(.event(for: [1]), count: 8000)]
      ),
    ]
  }

  private static var replies: [Self] {
    func stall(_ commands: [UInt8]) -> [Action] {
      .readingPartly(
        270_000,
        after: command("MULTI") + command("GET", "plug") + commands + command("EXEC")
      )
    }
    let list = [0, 82, 76] + [1, 0, 0, 0, 97].times(16_000)
    let escaped = [0, 82, 83] + [UInt8](repeating: 97, count: 100_000)
    return [
      Self("Redis value", kilobytes: 500, stall([])).after(plug),
      Self("Redis read set", kilobytes: 1000, stall(command("MGET", and: names(4000)))).after(
        plug,
        .puts("redis/0/k", count: 4000)
      ),
      Self("Redis page", kilobytes: 200, [.send(command("KEYS", "*kkkkkkkkx"))]).after(
        .puts("redis/0/" + "k".times(500), count: 500)
      ),
      Self("Redis listing", kilobytes: 700, stall(command("KEYS", "*"))).after(
        plug,
        .puts("redis/0/", count: 6000)
      ),
      Self("Redis elements", kilobytes: 2000, stall(command("LRANGE", "k", "0", "-1").times(4)))
        .after(plug, set("k", list)),
      Self("Redis substrings", kilobytes: 500, stall(command("GETRANGE", "k", "0", "0").times(40)))
        .after(plug, set("k", escaped)),
      Self("Redis pops", kilobytes: 2000, [.stallDisk] + stall(command("LPOP", "k").times(30)))
        .after(
          plug,
          set("k", list)
        ),
    ]
  }

  private static var scripts: [Self] {
    let bodies = [
      "t[i] = {}", "t[i] = {a = i}", "t['k' .. i] = i", "t[i] = function() return i end",
      "t[i] = string.gmatch('a' .. i, 'a')", "redis.call('GET', 'k' .. i % 700)",
      "redis.call('SET', 'k' .. i % 1500, i)", "redis.call('KEYS', 'k' .. i % 400 .. '*')",
      "if i <= 100 then redis.call('KEYS', string.rep('?', 8000) .. i) end",
      "if i <= 50 then redis.call('PUBSUB', 'NUMSUB', string.rep('k', 8000) .. i) end",
      """
      t[i] = {} for _, size in ipairs(i <= 40 and {1, 1, 1e5, 1} or t[i]) do
      redis.call('HSET', i, 'f', string.rep('v', size)) end
      """,
      """
      t[i] = {} for _, size in ipairs(i <= 40 and {1, 1, 1e5} or t[i]) do
      redis.call('RPUSH', i, string.rep('v', size)) redis.call('LTRIM', i, 0, 0) end
      """,
    ]
    return bodies.map { body in
      let script = """
        local t = KEYS
        local function fill(...) for i = 1, 3000 do \(body) end for i = 1, 2e4 do end end
        local function run(...) fill(...) end
        run(1) error('end')
        """
      return Self(
        body,
        kilobytes: 150,
        [.send(command("MULTI") + command("PING") + command("EVAL", script, "0") + command("EXEC"))]
      )
    }
  }

  /// Scripts that leave memory in a transaction, which a later script keeps open.
  private static var scriptSequences: [Self] {
    let end = command("EVAL", "for i = 1, 1e5 do end", "0") + command("EXEC")
    return [
      ("for i = 1, 2 do redis.call('HSET', string.rep('k', 8000) .. i, 'f', 1) end", 60),
      ("for i = 1, 3000 do redis.call('SET', i, 1) end error('undo')", 1),
    ].map { (script: String, count: Int) -> Self in
      let scripts = command("EVAL", script, "0").times(count)
      return Self(script, kilobytes: 300, [.stallDisk, .send(command("MULTI") + scripts + end)])
    }
  }

  private static var workers: [Self] {
    // Another node's reservation sends writers to a worker, and makes that worker wait.
    let key = Array("redis/0/hot".utf8)
    let reserve = Command.put("redis-turns/2-1/" + String(CRC32C(of: key.span).value, radix: 16))
    let write = "redis.call('SET', KEYS[1], 1)"
    let reads = "for i = 1, 30 do redis.call('GET', string.rep('k', 8000) .. i) end "
    let batchedReads =
      "for i = 1, 30 do ARGV[i] = string.rep('k', 8000) .. i end redis.call('MGET', unpack(ARGV)) "
    let slices =
      command("MULTI") + command("SET", "hot", "1") + command("GET", "plug")
      + command("LINDEX", "k", "0") + command("EXEC")
    let list = [0, 82, 76, 1, 0, 0, 0, 97, 0, 0, 22, 0] + [UInt8](repeating: 97, count: 22 << 16)
    let tables = "for i = 1, 5000 do ARGV[i] = {} end redis.call('GET', 'k')"
    let sharing = [write, write + tables, write].flatMap {
      [Action.connect, .send(command("EVAL", $0, "1", "hot"))]
    }
    let script = command("EVAL", write, "1", "hot", "v".times(600_000))
    return [
      Self(
        "waiting jobs",
        kilobytes: 500,
        clients: 300,
        [.stallDisk, .send(command("SET", "hot", "1"))]
      ),
      Self(
        "waiting scripts",
        kilobytes: 200,
        clients: 6,
        [.send(command("EVAL", reads + write, "1", "hot"))]
      ),
      Self(
        "finished reads",
        kilobytes: 200,
        clients: 6,
        [.send(command("EVAL", batchedReads + "redis.call('SET', 'hot', 1)", "0"))]
      ),
      Self(
        "worker's substrings",
        kilobytes: 1000,
        [.read(0), .send(slices)] + (0..<11).map { _ in .waitOneSecond }
      ),
      Self(
        "shared scripts",
        kilobytes: 500,
        [.stallDisk, .send(command("SET", "hot", "1"))] + sharing
          + (0..<11).map { _ in .waitOneSecond }
      ),
      Self("abandoned script", kilobytes: 580, [.send(script), .disconnect]),
    ].map { $0.after(reserve, plug, set("k", list)) }
  }
}

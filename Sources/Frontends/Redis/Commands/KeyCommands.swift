import RoostBase
import RoostWire

/// Keys, whatever their type.
enum KeyCommands {
  static let specs: [String: CommandSpec] = [
    "DEL": CommandSpec(-2, delete), "UNLINK": CommandSpec(-2, delete),
    "EXISTS": .readOnly(-2, exists), "TOUCH": .readOnly(-2, exists),
    "TYPE": .readOnly(2, type), "RENAME": CommandSpec(3, rename),
    "RENAMENX": CommandSpec(3, rename), "KEYS": .readOnly(2, names),
    "SCAN": .readOnly(-2, scan), "DBSIZE": .readOnly(1, count),
    "FLUSHDB": CommandSpec(-1, flush), "FLUSHALL": CommandSpec(-1, flush),
  ]

  @Sendable private static func delete(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let keys = try turn.keys(command.words.dropFirst())
    if !turn.workspace.canDefer { try turn.workspace.prepare(keys) }
    return try turn.workspace.remove(keys)
  }

  @Sendable private static func exists(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let keys = try turn.keys(command.words.dropFirst())
    try turn.workspace.prepare(keys)
    var count: Int64 = 0
    for key in keys where try turn.workspace.exists(key) { count += 1 }
    return .integer(count)
  }

  @Sendable private static func type(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let entry = try turn.workspace.entry(at: try turn.key(command[1]))
    return .status(entry.map { StoredValue($0.value).typeName } ?? "none")
  }

  @Sendable private static func rename(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let (old, new) = (try turn.key(command[1]), try turn.key(command[2]))
    try turn.workspace.prepare([old, new])
    guard let entry = try turn.workspace.entry(at: old) else { throw .failure("ERR no such key") }
    let isNew = command.name == "RENAMENX"
    if isNew, try turn.workspace.exists(new) { return .integer(0) }
    if old != new {
      let rest = try turn.workspace.remaining(of: entry)
      let lifetime = rest.map { RedisEntry.Lifetime.milliseconds(max($0, 100)) }
      try turn.workspace.put(entry.value, at: new, lifetime ?? .unbounded)
      _ = try turn.workspace.remove([old])
    }
    return isNew ? .integer(1) : .ok
  }

  // MARK: Many keys

  private static func listing(
    _ turn: RedisTurn,
    _ pattern: Glob,
    limit: Int? = nil
  ) throws(CommandInterruption) -> KeyListing {
    let prefix = RedisKeys.prefix(ofDatabase: turn.session.database)
    let start = prefix + pattern.prefix
    guard start.count <= CommandLimits.keyByteCount else { throw .failure(.tooLarge) }
    return KeyListing(
      range: KeyRange(prefix: start),
      prefixByteCount: prefix.count,
      pattern: pattern,
      limit: limit
    )
  }

  @Sendable private static func names(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    try turn.workspace.requireNoChanges()
    let listing = try listing(turn, Glob(command[1]))
    guard case .names(let names, _) = try turn.workspace.result(of: .names(listing)) else {
      return .array([])
    }
    return .array(names.map { .bulk($0) })
  }

  @Sendable private static func count(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    try turn.workspace.requireNoChanges()
    guard case .count(let count) = try turn.workspace.result(of: .count(turn.databaseRange)) else {
      return .integer(0)
    }
    return .integer(Int64(count))
  }

  @Sendable private static func flush(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let option = command.count > 1 ? command.keyword(1) : "SYNC"
    guard command.count <= 2, ["SYNC", "ASYNC"].contains(option) else { throw .failure(.syntax) }
    let digits = UInt8(ascii: "0")...UInt8(ascii: "9")
    let all = Array("redis/".utf8)
    // Prefixes of databases begin with a digit, those of everything else don't.
    let range =
      command.name == "FLUSHDB"
      ? turn.databaseRange
      : KeyRange(from: all + [digits.lowerBound], to: all + [digits.upperBound + 1])
    try turn.workspace.removeAll(in: range)
    return .ok
  }

  // MARK: SCAN

  /// How many keys a step looks at, if the client does not want more: a step costs a write.
  private static let defaultScanCount = 512
  /// How long a scan may rest, in milliseconds.
  private static let scanCursorTTL: UInt64 = 600_000

  private struct ScanOptions {
    var pattern = Glob.everything
    var width = defaultScanCount
    var type: String?

    init(_ command: RedisCommand) throws(CommandInterruption) {
      guard command.count % 2 == 0 else { throw .failure(.syntax) }
      for place in stride(from: 2, to: command.count, by: 2) {
        switch command.keyword(place) {
        case "MATCH": pattern = Glob(command[place + 1])
        case "COUNT":
          let count = try command.integer(place + 1)
          guard count > 0 else { throw .failure(.syntax) }
          width = Int(min(max(count, Int64(width)), 1 << 16))
        case "TYPE": type = command.keyword(place + 1).lowercased()
        default: throw .failure(.syntax)
        }
      }
    }
  }

  @Sendable private static func scan(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let options = try ScanOptions(command)
    guard let cursor = UInt64(String(decoding: command[1], as: UTF8.self)) else {
      throw .failure("ERR invalid cursor")
    }
    try turn.workspace.requireNoChanges()
    var listing = try listing(turn, options.pattern, limit: options.width)
    listing.type = options.type
    if cursor != 0 { listing.range = try rest(of: listing.range, after: cursor, &turn) }
    guard case .names(let names, let next) = try turn.workspace.result(of: .names(listing)) else {
      return .array([])
    }
    var newCursor: UInt64 = 0
    if let next {
      guard !turn.isInReadOnlyScript else {
        throw .failure("ERR a multi-page SCAN stores a cursor, which read-only scripts cannot do")
      }
      // Cursors are numbers that clients may take for signed ones or for fractions.
      newCursor = max(turn.random.next() >> 12, 1)
      try turn.workspace.put(
        next,
        at: RedisKeys.cursors + Array(String(newCursor).utf8),
        .milliseconds(scanCursorTTL)
      )
    }
    return .array([.text(String(newCursor)), .array(names.map { .bulk($0) })])
  }

  /// Where a scan goes on; the cluster keeps it, so any node can.
  private static func rest(
    of range: KeyRange,
    after cursor: UInt64,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> KeyRange {
    let key = RedisKeys.cursors + Array(String(cursor).utf8)
    guard case .key(_, let entry?) = try turn.workspace.result(of: .key(key)) else {
      throw .failure("ERR this scan has rested for more than 10 minutes: begin again at cursor 0")
    }
    // Other protocols can write cursor records.
    guard entry.value.count <= CommandLimits.keyByteCount else {
      throw .failure("ERR invalid cursor")
    }
    let isWithin = entry.value >= range.start && range.end.map { entry.value < $0 } ?? true
    return isWithin ? KeyRange(from: entry.value, to: range.end) : range
  }
}

extension [UInt8] {
  /// Whether the bytes come before others, as the cluster orders keys.
  fileprivate static func < (left: [UInt8], right: [UInt8]) -> Bool {
    left.lexicographicallyPrecedes(right)
  }

  fileprivate static func >= (left: [UInt8], right: [UInt8]) -> Bool { !(left < right) }
}

import RoostBase
import RoostWire

/// Commands that operate on keys of any type.
enum KeyCommands {
  static let specs: [String: CommandSpec] = [
    "DEL": CommandSpec(-2, delete), "UNLINK": CommandSpec(-2, delete),
    "EXISTS": .readOnly(-2, exists), "TOUCH": .readOnly(-2, exists),
    "TYPE": .readOnly(2, type), "RENAME": CommandSpec(3, rename),
    "RENAMENX": CommandSpec(3, rename), "KEYS": .readOnly(2, listKeys),
    "SCAN": .readOnly(-2, scan), "DBSIZE": .readOnly(1, databaseSize),
    "COPY": CommandSpec(-3, copy),
    "FLUSHDB": CommandSpec(-1, flush), "FLUSHALL": CommandSpec(-1, flush),
  ]

  @Sendable private static func delete(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let keys = try scope.keys(command.arguments.dropFirst())
    if !scope.transaction.canDefer { try scope.transaction.fetch(keys) }
    return try scope.transaction.remove(keys)
  }

  @Sendable private static func exists(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let keys = try scope.keys(command.arguments.dropFirst())
    try scope.transaction.fetch(keys)
    var count: Int64 = 0
    for key in keys where try scope.transaction.exists(key) { count += 1 }
    return .integer(count)
  }

  @Sendable private static func type(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    .status(try scope.value(at: try scope.key(command[1]))?.typeName ?? "none")
  }

  @Sendable private static func rename(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let source = try scope.key(command[1])
    let destination = try scope.key(command[2])
    try scope.transaction.fetch([source, destination])
    guard let entry = try scope.transaction.entry(at: source) else {
      throw .failure("ERR no such key")
    }
    let requiresAbsent = command.name == "RENAMENX"
    if requiresAbsent, try scope.transaction.exists(destination) { return .integer(0) }
    if source != destination {
      try put(entry, at: destination, &scope)
      _ = try scope.transaction.remove([source])
    }
    return requiresAbsent ? .integer(1) : .ok
  }

  @Sendable private static func copy(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    var database = scope.session.database
    var replaces = false
    var indices = try command.optionIndices(from: 3)
    while let index = indices.popFirst() {
      switch command.keyword(index) {
      case "REPLACE": replaces = true
      case "DB" where !indices.isEmpty:
        database = try command.database(indices.removeFirst())
      default: throw .failure(.syntax)
      }
    }
    let source = try scope.key(command[1])
    let destination = try scope.key(command[2], inDatabase: database)
    guard source != destination else {
      throw .failure("ERR source and destination objects are the same")
    }
    try scope.transaction.fetch([source, destination])
    guard let entry = try scope.transaction.entry(at: source) else { return .integer(0) }
    if !replaces, try scope.transaction.exists(destination) { return .integer(0) }
    try put(entry, at: destination, &scope)
    return .integer(1)
  }

  /// Stores another key's value and remaining TTL at `destination`.
  private static func put(
    _ entry: RedisEntry,
    at destination: RedisKey,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) {
    let ttl = try scope.transaction.remainingTTL(of: entry)
    let lifetime = ttl.map { RedisEntry.Lifetime.expiring(RedisTTL(clamping: $0)) }
    try scope.transaction.put(entry.value, at: destination, lifetime ?? .unbounded)
  }

  // MARK: Keyspace commands

  private static func listing(
    matching text: [UInt8],
    limit: Int? = nil,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> KeyListing {
    let pattern = try Glob(text, &scope.meter)
    let prefix = RedisKeys.prefix(forDatabase: scope.session.database)
    let start = prefix + pattern.prefix
    // Each lookup of the listing's result hashes its range.
    try scope.meter.charge(keys: 4, bytes: 32 * start.count)
    return KeyListing(
      range: KeyRange(prefix: start),
      prefixByteCount: prefix.count,
      pattern: pattern,
      limit: limit
    )
  }

  @Sendable private static func listKeys(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let listing = try listing(matching: command[1], &scope)
    return try scope.transaction.readRange(.names(listing)).names
  }

  @Sendable private static func databaseSize(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    .integer(Int64(try scope.transaction.readRange(.count(scope.databaseRange)).count))
  }

  @Sendable private static func flush(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let option = command.count > 1 ? command.keyword(1) : "SYNC"
    guard command.count <= 2, ["SYNC", "ASYNC"].contains(option) else { throw .failure(.syntax) }
    let digits = UInt8(ascii: "0")...UInt8(ascii: "9")
    let rootPrefix = Array("redis/".utf8)
    // Only database prefixes have a digit after "redis/", so this excludes cursors and channels.
    let range =
      command.name == "FLUSHDB"
      ? scope.databaseRange
      : KeyRange(from: rootPrefix + [digits.lowerBound], to: rootPrefix + [digits.upperBound + 1])
    try scope.transaction.removeAll(in: range)
    return .ok
  }

  // MARK: SCAN

  /// The default and minimum number of keys examined per SCAN call.
  ///
  /// The count is high because each call costs a write to store its cursor.
  private static let defaultScanCount = 512

  private struct ScanOptions {
    var pattern = [UInt8(ascii: "*")]
    var pageSize = defaultScanCount
    var type: String?

    init(_ command: RedisCommand) throws(CommandInterruption) {
      for index in try command.optionIndices(from: 2) where index % 2 == 0 {
        guard index + 1 < command.count else { throw .failure(.syntax) }
        switch command.keyword(index) {
        case "MATCH": pattern = command[index + 1]
        case "COUNT":
          let count = try command.integer(index + 1)
          guard count > 0 else { throw .failure(.syntax) }
          pageSize = Int(min(max(count, Int64(pageSize)), 1 << 16))
        case "TYPE": type = command.keyword(index + 1).lowercased()
        default: throw .failure(.syntax)
        }
      }
    }
  }

  @Sendable private static func scan(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    try HashCommands.validateCursor(command[1])
    let options = try ScanOptions(command)
    guard command[1].count <= 20, let cursor = UInt64(String(decoding: command[1], as: UTF8.self))
    else {
      throw .failure("ERR invalid cursor")
    }
    var listing = try listing(matching: options.pattern, limit: options.pageSize, &scope)
    listing.type = options.type
    try scope.transaction.prefetch(.user(scope.session.credential))
    if cursor != 0 { listing.range = try remainingRange(of: listing.range, after: cursor, &scope) }
    let read = try scope.transaction.readRange(.names(listing))
    var newCursor: UInt64 = 0
    if let next = read.next {
      guard !scope.isInReadOnlyScript else {
        throw .failure("ERR a multi-page SCAN stores a cursor, which read-only scripts cannot do")
      }
      newCursor = try saveCursor(at: next, &scope)
    }
    return .array([.text(String(newCursor)), read.names])
  }

  /// Saves a scan's position and returns its cursor.
  ///
  /// The node stores the cursor with its own credential, so the client needs no permission for it.
  private static func saveCursor(
    at position: [UInt8],
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> UInt64 {
    // Deriving the cursor from the position makes every attempt store the same key. Limit it to 52
    // bits, because clients may parse it as a signed integer or a double.
    try scope.meter.charge(keys: 4, bytes: 16 * position.count)
    let hash = SHA256.hash(position[...]).prefix(8).reduce(UInt64(0)) { $0 << 8 | UInt64($1) }
    let cursor = max(hash >> 12, 1)
    let key = try key(ofCursor: cursor, &scope)
    let write = RedisQuery.storeCursor(key, position: HashedBytes(position))
    if try scope.user().canStoreScripts,
      case .cursor(.some) = try scope.transaction.result(of: write)
    {
      return cursor
    }
    let directory = try scope.user().directory
    scope.newCursors.append(.init(directory: directory, key: key.bytes, next: position))
    return cursor
  }

  private static func key(
    ofCursor cursor: UInt64,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisKey {
    let prefix = try scope.user().cursorPrefix
    return try RedisKey(prefix: prefix, name: Array(String(cursor).utf8), &scope.meter)
  }

  /// Returns the part of `range` that remains to be scanned.
  ///
  /// Cursors are stored in the cluster, so a scan can continue on any node, unless storing
  /// the cursor wasn't possible.
  private static func remainingRange(
    of range: KeyRange,
    after cursor: UInt64,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> KeyRange {
    let key = try key(ofCursor: cursor, &scope)
    try scope.meter.charge(steps: ScanCursorCache.maxCountPerUser / 16)
    let user = try scope.user()
    var position = scope.localCursors[key.bytes, of: user]
    if position == nil, case .cursor(let stored) = try scope.transaction.result(of: .cursor(key)) {
      position = stored
    }
    guard let position else {
      throw .failure("ERR cursor not found or expired after 10 minutes: restart at cursor 0")
    }
    // Validate the stored cursor, because clients of other protocols can overwrite it.
    guard position.count <= CommandLimits.keyByteCount else { throw .failure("ERR invalid cursor") }
    try scope.meter.charge(bytes: 16 * position.count)
    // The range has all keys with the prefix `range.start`.
    return position.starts(with: range.start) ? KeyRange(from: position, to: range.end) : range
  }
}

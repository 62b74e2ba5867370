/// Sorted set commands, which libraries use for expiring permits and sliding windows.
enum SortedSetCommands {
  static let specs: [String: CommandSpec] = [
    "ZADD": CommandSpec(-4, add), "ZINCRBY": CommandSpec(4, add), "ZREM": CommandSpec(-3, remove),
    "ZREMRANGEBYSCORE": CommandSpec(4, removeRange), "ZREMRANGEBYRANK": CommandSpec(4, removeRange),
    "ZCARD": .readOnly(2, count), "ZCOUNT": .readOnly(4, count), "ZSCORE": .readOnly(3, score),
    "ZRANK": .readOnly(3, rank), "ZRANGE": .readOnly(-4, range), "ZREVRANGE": .readOnly(-4, range),
    "ZRANGEBYSCORE": .readOnly(-4, range), "ZINTERSTORE": CommandSpec(-4, storeIntersection),
    "ZSCAN": .readOnly(-3, scan),
  ]

  private static func sortedSet(
    at key: RedisKey,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisSortedSet {
    guard let value = try scope.value(at: key) else { return RedisSortedSet() }
    guard case .sortedSet(let set) = value else { throw .failure(.wrongType) }
    return set
  }

  // MARK: Adding and removing

  private struct AddOptions {
    private static let keywords: Set = ["NX", "XX", "GT", "LT", "CH", "INCR"]

    private var flags: Set<String> = []
    /// The index of the first score.
    private(set) var start = 2

    var isIncrement: Bool { flags.contains("INCR") }
    var countsUpdates: Bool { flags.contains("CH") }
    var canAdd: Bool { !flags.contains("XX") }
    var canUpdate: Bool { !flags.contains("NX") }

    init(_ command: RedisCommand, _ meter: inout WorkMeter) throws(CommandInterruption) {
      if command.name == "ZINCRBY" { flags = ["INCR"] }
      while start < command.count, Self.keywords.contains(command.keyword(start)) {
        try meter.charge(keys: 2)
        flags.insert(command.keyword(start))
        start += 1
      }
      let count = command.count - start
      guard count > 0, count % 2 == 0 else { throw .failure(.syntax) }
      guard canAdd || canUpdate else {
        throw .failure("ERR XX and NX options at the same time are not compatible")
      }
      guard flags.intersection(["NX", "GT", "LT"]).count <= 1 else {
        throw .failure("ERR GT, LT, and/or NX options at the same time are not compatible")
      }
      guard !isIncrement || count == 2 else {
        throw .failure("ERR INCR option supports a single increment-element pair")
      }
    }

    /// Returns a member's new score, or `nil` if the options skip the member.
    func score(from old: Double?, given: Double) throws(CommandInterruption) -> Double? {
      guard let old else { return canAdd ? given : nil }
      guard canUpdate else { return nil }
      let new = isIncrement ? old + given : given
      guard !new.isNaN else { throw .failure("ERR resulting score is not a number (NaN)") }
      return flags.contains("GT") && new <= old || flags.contains("LT") && new >= old ? nil : new
    }
  }

  @Sendable private static func add(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let options = try AddOptions(command, &scope.meter)
    var members = [[UInt8]]()
    var givenScores = [Double]()
    for index in stride(from: options.start, to: command.count, by: 2) {
      guard let score = try RedisDouble.parse(command[index][...], &scope.meter) else {
        throw .failure(.notAFloat)
      }
      givenScores.append(score)
      members.append(command[index + 1])
    }
    let key = try scope.key(command[1])
    var set = try sortedSet(at: key, &scope)
    let storedScores = try set.scores(of: members[...], &scope.meter)
    var changes: [HashedBytes: Double] = [:]
    var replaced = [[UInt8]]()
    var count = Int64(0)
    var lastScore: Double?
    for index in members.indices {
      let member = try HashedBytes(members[index], &scope.meter)
      let old = changes[member] ?? storedScores[index]
      lastScore = try options.score(from: old, given: givenScores[index])
      guard let new = lastScore, new != old else { continue }
      changes[member] = new
      if storedScores[index] != nil { replaced.append(member.bytes) }
      if old == nil || options.countsUpdates { count += 1 }
    }
    if !changes.isEmpty {
      if !replaced.isEmpty { try set.remove(replaced, &scope.meter) }
      let entries = changes.map { RedisSortedSet.Entry(member: $0.key.bytes[...], score: $0.value) }
      try set.insert(entries, &scope.meter)
      try scope.putCollection(set.hash.encoded, count: set.count, at: key)
    }
    guard options.isIncrement else { return .integer(count) }
    guard let lastScore else { return .null }
    return .double(try RedisDouble.text(lastScore, &scope.meter))
  }

  @Sendable private static func remove(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let key = try scope.key(command[1])
    var set = try sortedSet(at: key, &scope)
    let oldCount = set.count
    try set.remove(Array(command.arguments.dropFirst(2)), &scope.meter)
    if set.count < oldCount { try scope.putCollection(set.hash.encoded, count: set.count, at: key) }
    return .integer(Int64(oldCount - set.count))
  }

  @Sendable private static func removeRange(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let isByScore = command.name == "ZREMRANGEBYSCORE"
    var (set, ranks) = try select(command, isByScore: isByScore, &scope)
    guard !ranks.isEmpty else { return .integer(0) }
    try set.remove(ranks: ranks, &scope.meter)
    let key = try scope.key(command[1])
    try scope.putCollection(set.hash.encoded, count: set.count, at: key)
    return .integer(Int64(ranks.count))
  }

  // MARK: Reading

  /// Returns the set that a command names, and the ranks that its next two arguments select.
  private static func select(
    _ command: RedisCommand,
    isByScore: Bool,
    isReversed: Bool = false,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> (set: RedisSortedSet, ranks: Range<Int>) {
    if isByScore {
      let (min, max) = isReversed ? (command[3], command[2]) : (command[2], command[3])
      let range = try ScoreRange(min: min, max: max, &scope.meter)
      let set = try sortedSet(at: try scope.key(command[1]), &scope)
      try scope.meter.charge(keys: 2)
      return (set, set.ranks(in: range))
    }
    let range = try RankRange(command)
    let set = try sortedSet(at: try scope.key(command[1]), &scope)
    let ranks = range.indices(count: set.count)
    guard isReversed else { return (set, ranks) }
    return (set, (set.count - ranks.upperBound)..<(set.count - ranks.lowerBound))
  }

  @Sendable private static func count(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    guard command.name == "ZCARD" else {
      return .integer(Int64(try select(command, isByScore: true, &scope).ranks.count))
    }
    return .integer(Int64(try sortedSet(at: try scope.key(command[1]), &scope).count))
  }

  @Sendable private static func score(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let set = try sortedSet(at: try scope.key(command[1]), &scope)
    guard let score = try set.scores(of: [command[2]], &scope.meter)[0] else { return .null }
    return .double(try RedisDouble.text(score, &scope.meter))
  }

  @Sendable private static func rank(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let set = try sortedSet(at: try scope.key(command[1]), &scope)
    return try set.rank(of: command[2], &scope.meter).map { .integer(Int64($0)) } ?? .null
  }

  private struct RangeOptions {
    var isByScore: Bool
    var isReversed: Bool
    var includesScores = false
    var offset = 0
    /// The maximum number of members, or a negative number for no limit.
    var limit = -1

    init(_ command: RedisCommand) throws(CommandInterruption) {
      isByScore = command.name == "ZRANGEBYSCORE"
      isReversed = command.name == "ZREVRANGE"
      var indices = try command.optionIndices(from: 4)
      while let index = indices.popFirst() {
        switch command.keyword(index) {
        case "WITHSCORES": includesScores = true
        case "LIMIT" where indices.count >= 2:
          offset = Int(try command.integer(index + 1))
          limit = Int(try command.integer(index + 2))
          indices.removeFirst(2)
        case "REV" where command.name == "ZRANGE" && !isReversed: isReversed = true
        case "BYSCORE" where command.name == "ZRANGE" && !isByScore: isByScore = true
        case "BYLEX" where command.name == "ZRANGE" && !isByScore:
          throw .failure("ERR BYLEX is not supported")
        default: throw .failure(.syntax)
        }
      }
      guard isByScore || limit == -1 else {
        throw .failure(
          "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
        )
      }
      if !isByScore { offset = 0 }
    }
  }

  @Sendable private static func range(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let options = try RangeOptions(command)
    let (set, ranks) = try select(
      command,
      isByScore: options.isByScore,
      isReversed: options.isReversed,
      &scope
    )
    guard options.offset >= 0 else { return .array([]) }
    let limit = options.limit < 0 ? Int.max : options.limit
    var replies = AggregateReplyBuilder()
    for index in (0..<ranks.count).dropFirst(options.offset).prefix(limit) {
      let entry = set[options.isReversed ? ranks.upperBound - 1 - index : ranks.lowerBound + index]
      if options.includesScores {
        let score = try RedisDouble.text(entry.score, &scope.meter)
        try replies.appendPair(.bytes(entry.member), .double(score), &scope)
      } else {
        try replies.append(.bytes(entry.member), &scope.meter)
      }
    }
    return replies.reply()
  }

  @Sendable private static func scan(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    try HashCommands.validateCursor(command[2])
    let hash = try sortedSet(at: try scope.key(command[1]), &scope).hash
    var replies = AggregateReplyBuilder()
    for field in try HashCommands.scannedFields(of: hash, command, &scope.meter) {
      let score = RedisSortedSet.score(in: hash.encoded[field.value])
      try replies.append(.bytes(hash.encoded[field.name]), &scope.meter)
      try replies.append(.bytes(try RedisDouble.text(score, &scope.meter)), &scope.meter)
    }
    return .array([.text("0"), replies.reply()])
  }

  // MARK: ZINTERSTORE

  private struct IntersectionOptions {
    var weights: [Double]
    private var aggregate = "SUM"

    init(_ command: RedisCommand, count: Int, _ meter: inout WorkMeter) throws(CommandInterruption)
    {
      weights = Array(repeating: 1, count: count)
      var indices = (3 + count)..<command.count
      while let index = indices.popFirst() {
        try meter.charge(keys: 2)
        switch command.keyword(index) {
        case "WEIGHTS" where indices.count >= count:
          for source in 0..<count {
            guard let weight = try RedisDouble.parse(command[indices.removeFirst()][...], &meter)
            else { throw .failure("ERR weight value is not a float") }
            weights[source] = weight
          }
        case "AGGREGATE" where !indices.isEmpty:
          aggregate = command.keyword(indices.removeFirst())
          guard ["SUM", "MIN", "MAX"].contains(aggregate) else { throw .failure(.syntax) }
        default: throw .failure(.syntax)
        }
      }
    }

    /// Adds a weighted score to a member's total, which is `nil` for the first source.
    func combine(_ total: Double?, _ score: Double) -> Double {
      guard let total else { return score.isNaN ? 0 : score }
      return switch aggregate {
      case "MIN": .minimum(total, score)
      case "MAX": .maximum(total, score)
      default: (total + score).isNaN ? 0 : total + score
      }
    }
  }

  @Sendable private static func storeIntersection(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let count = Int(try command.integer(2))
    guard count > 0 else {
      throw .failure("ERR at least 1 input key is needed for 'zinterstore' command")
    }
    guard count <= command.count - 3 else { throw .failure(.syntax) }
    let destination = try scope.key(command[1])
    let keys = try scope.keys(command.arguments[3..<(3 + count)])
    try scope.transaction.fetch(keys)
    var sources: [RedisHash] = []
    for key in keys {
      switch try scope.value(at: key) {
      case nil: sources.append(RedisHash())
      case .set(let set)?: sources.append(set)
      case .sortedSet(let set)?: sources.append(set.hash)
      default: throw .failure(.wrongType)
      }
    }
    let options = try IntersectionOptions(command, count: count, &scope.meter)
    var result = RedisSortedSet()
    try result.insert(try intersection(of: sources, options, &scope.meter), &scope.meter)
    if result.count == 0 {
      _ = try scope.transaction.remove([destination])
    } else {
      try scope.transaction.put(result.hash.encoded, at: destination, .unbounded)
    }
    return .integer(Int64(result.count))
  }

  private static func intersection(
    of sources: [RedisHash],
    _ options: IntersectionOptions,
    _ meter: inout WorkMeter
  ) throws(CommandInterruption) -> [RedisSortedSet.Entry] {
    try meter.charge(keys: sources.count)
    // Redis visits the smallest source first, and the order affects how sums are rounded.
    let order = sources.indices.sorted { sources[$0].count < sources[$1].count }
    let smallest = sources[order[0]]
    try meter.charge(steps: smallest.count, bytes: smallest.encoded.count)
    var totals: [(member: [UInt8], score: Double?)] = smallest.fields.map {
      (Array(smallest.encoded[$0.name]), nil)
    }
    for index in order where !totals.isEmpty {
      let values = try sources[index].values(of: totals.map(\.member)[...], &meter)
      totals = zip(totals, values).compactMap { total, value in
        guard let value else { return nil }
        // The members of a plain set have a score of 1.
        let score = value.isEmpty ? 1 : RedisSortedSet.score(in: value)
        return (total.member, options.combine(total.score, score * options.weights[index]))
      }
    }
    return totals.map { RedisSortedSet.Entry(member: $0.member[...], score: $0.score ?? 0) }
  }
}

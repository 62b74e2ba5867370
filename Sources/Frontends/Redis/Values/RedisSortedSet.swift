import RoostBase

/// A sorted set, stored as a hash from members to scores whose fields are in rank order.
struct RedisSortedSet: Sendable {
  struct Entry {
    let member: ArraySlice<UInt8>
    let score: Double
  }

  /// The cost of decoding one entry.
  static let entryCost = 32

  private(set) var hash = RedisHash(header: StoredValue.sortedSetHeader)
  private var fields: [RedisHash.Field] = []

  init() {}

  /// Creates a sorted set from bytes that start with its header, or returns `nil` if they are
  /// malformed or have too many members.
  init?(encoded: [UInt8]) {
    guard let hash = RedisHash(encoded: encoded), hash.count <= RedisLimits.maxCollectionElements
    else { return nil }
    self.hash = hash
    fields = hash.fields
    for field in fields {
      guard field.value.count == 8, !Self.score(in: encoded[field.value]).isNaN else { return nil }
    }
  }

  var count: Int { hash.count }

  subscript(rank: Int) -> Entry { decode(fields[rank]) }

  private func decode(_ field: RedisHash.Field) -> Entry {
    Entry(member: hash.encoded[field.name], score: Self.score(in: hash.encoded[field.value]))
  }

  /// Decodes a field's value.
  static func score(in value: ArraySlice<UInt8>) -> Double {
    Double(bitPattern: value.reversed().reduce(0) { $0 << 8 | UInt64($1) })
  }

  /// Returns the score of each member, or `nil` for one that isn't in the set.
  func scores(
    of members: ArraySlice<[UInt8]>,
    _ meter: inout WorkMeter
  ) throws(CommandInterruption) -> [Double?] {
    try hash.values(of: members, &meter).map { $0.map(Self.score) }
  }

  func rank(of member: [UInt8], _ meter: inout WorkMeter) throws(CommandInterruption) -> Int? {
    guard let value = try hash.values(of: [member], &meter)[0] else { return nil }
    return fields.partitionPoint { $0.value.lowerBound < value.startIndex }
  }

  /// Returns the ranks of the members whose scores are in `range`.
  func ranks(in range: ScoreRange) -> Range<Int> {
    let start = fields.partitionPoint { !range.isAboveMin(decode($0).score) }
    return start..<max(start, fields.partitionPoint { range.isBelowMax(decode($0).score) })
  }

  mutating func remove(_ members: [[UInt8]], _ meter: inout WorkMeter) throws(CommandInterruption) {
    try hash.update(members.map { ($0, nil) }, &meter)
    try reindex(&meter)
  }

  mutating func remove(ranks: Range<Int>, _ meter: inout WorkMeter) throws(CommandInterruption) {
    guard !ranks.isEmpty else { return }
    try meter.charge(bytes: hash.encoded.count / 2)
    var result = RedisHash(header: StoredValue.sortedSetHeader)
    result.append(fields[..<ranks.lowerBound], of: hash)
    result.append(fields[ranks.upperBound...], of: hash)
    hash = result
    try reindex(&meter)
  }

  /// Adds entries whose members are distinct and aren't in the set.
  mutating func insert(_ entries: [Entry], _ meter: inout WorkMeter) throws(CommandInterruption) {
    guard count + entries.count <= RedisLimits.maxCollectionElements else {
      throw .failure(.tooManyElements)
    }
    // Sorting and searching compare each new member a logarithmic number of times.
    let depth = Int.bitWidth - (count + entries.count).leadingZeroBitCount
    let byteCount = entries.reduce(0) { $0 + $1.member.count }
    try meter.charge(
      steps: entries.count,
      bytes: depth * (16 * entries.count + byteCount / 2) + hash.encoded.count / 2
    )
    var result = RedisHash(header: StoredValue.sortedSetHeader)
    var copiedCount = 0
    for entry in entries.sorted(by: Self.precedes) {
      // Another protocol may have stored the fields out of order.
      let rank = max(fields.partitionPoint { !Self.precedes(entry, decode($0)) }, copiedCount)
      result.append(fields[copiedCount..<rank], of: hash)
      copiedCount = rank
      var score: [UInt8] = []
      // Redis stores negative zero as zero.
      score.append(littleEndian: entry.score == 0 ? 0 : entry.score.bitPattern)
      result.append(name: Array(entry.member), value: score)
    }
    result.append(fields[copiedCount...], of: hash)
    hash = result
    try reindex(&meter)
  }

  private static func precedes(_ left: Entry, _ right: Entry) -> Bool {
    left.score == right.score
      ? left.member.lexicographicallyPrecedes(right.member) : left.score < right.score
  }

  private mutating func reindex(_ meter: inout WorkMeter) throws(CommandInterruption) {
    try meter.charge(keys: 1, bytes: 2 * RedisHash.fieldCost * count)
    fields = hash.fields
  }
}

/// A range of scores, in which a bound that starts with `(` is exclusive.
struct ScoreRange {
  private typealias Bound = (score: Double, isExclusive: Bool)

  private let min: Bound
  private let max: Bound

  init(min: [UInt8], max: [UInt8], _ meter: inout WorkMeter) throws(CommandInterruption) {
    self.min = try Self.bound(min, &meter)
    self.max = try Self.bound(max, &meter)
  }

  private static func bound(
    _ text: [UInt8],
    _ meter: inout WorkMeter
  ) throws(CommandInterruption) -> Bound {
    let isExclusive = text.first == UInt8(ascii: "(")
    let number = text.dropFirst(isExclusive ? 1 : 0)
    // Redis parses bounds more leniently than scores.
    if number.isEmpty { return (0, isExclusive) }
    let trimmed = number.drop { $0 == UInt8(ascii: " ") }
    guard let score = try RedisDouble.parse(trimmed, isClamping: true, &meter) else {
      throw .failure("ERR min or max is not a float")
    }
    return (score, isExclusive)
  }

  func isAboveMin(_ score: Double) -> Bool {
    min.isExclusive ? score > min.score : score >= min.score
  }

  func isBelowMax(_ score: Double) -> Bool {
    max.isExclusive ? score < max.score : score <= max.score
  }
}

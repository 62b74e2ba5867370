/// Commands that increment or decrement numeric strings.
enum NumberCommands {
  static let specs: [String: CommandSpec] = [
    "INCR": CommandSpec(2, increment), "DECR": CommandSpec(2, increment),
    "INCRBY": CommandSpec(3, increment),
    "DECRBY": CommandSpec(3, increment),
    "INCRBYFLOAT": CommandSpec(3, incrementByFloat).costing(requests: 12),
  ]

  @Sendable private static func increment(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    var delta = command.count == 3 ? try command.integer(2) : 1
    if command.name.hasPrefix("DECR") {
      guard delta != .min else { throw .failure("ERR decrement would overflow") }
      delta = -delta
    }
    let key = try scope.key(command[1])
    if let operationIndex = try scope.transaction.addWithoutReading(delta, to: key) {
      return .deferredInteger(operations: [operationIndex], base: 0)
    }
    let sum = try sum(of: try scope.string(at: key), delta)
    try scope.transaction.putCoalescing(
      StoredValue.encode(string: Array(String(sum).utf8)),
      at: key
    )
    return .integer(sum)
  }

  /// Parses `text` as an integer and adds `delta`, treating a missing value as 0.
  static func sum(
    of text: (some RandomAccessCollection<UInt8>)?,
    _ delta: Int64
  ) throws(CommandInterruption) -> Int64 {
    var number: Int64 = 0
    if let text {
      guard let parsedValue = Int64(redis: text) else { throw .failure(.notAnInteger) }
      number = parsedValue
    }
    let (sum, overflow) = number.addingReportingOverflow(delta)
    guard !overflow else { throw .failure(.overflow) }
    return sum
  }

  @Sendable private static func incrementByFloat(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let key = try scope.key(command[1])
    let text = try scope.string(at: key) ?? [UInt8(ascii: "0")]
    guard let number = try DecimalNumber.parse(text, &scope.meter),
      let delta = try DecimalNumber.parse(command[2], &scope.meter)
    else { throw .failure(.notAFloat) }
    guard let sum = number.adding(delta) else { throw .failure(.nonFiniteIncrement) }
    let result = Array(sum.description.utf8)
    try scope.put(result, at: key, nil)
    return .bulk(result)
  }
}

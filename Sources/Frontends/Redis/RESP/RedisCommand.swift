/// A command received from a client, whose first argument is the command name.
struct RedisCommand: Sendable {
  /// The source of a command, which determines whether it can block.
  enum Origin: Sendable {
    case client
    /// The MULTI queue.
    case transaction
    /// A ``PopWaiter`` that is retrying the command.
    case waiter
  }

  /// The approximate memory used by an argument in addition to its bytes.
  static let argumentOverhead = 32
  /// The length at which keywords are truncated, which exceeds that of any supported keyword.
  private static let maxKeywordBytes = 32
  private static let maxOptionCommandArguments = 16

  let arguments: [[UInt8]]
  /// The command name, in uppercase.
  let name: String
  /// The approximate memory footprint.
  let byteCount: Int
  var origin = Origin.client

  init(_ arguments: [[UInt8]]) {
    self.arguments = arguments
    name = Self.keyword(arguments.first ?? [])
    byteCount = arguments.reduce(0) { $0 + $1.count + Self.argumentOverhead }
  }

  subscript(index: Int) -> [UInt8] { arguments[index] }
  var count: Int { arguments.count }

  /// Whether a client may send the command before it has authenticated.
  var isPublic: Bool { CommandSpec.all[name]?.isPublic ?? false }

  /// Returns the argument at `index` in uppercase, for case-insensitive comparison.
  func keyword(_ index: Int) -> String { Self.keyword(arguments[index]) }

  /// Returns the start of the argument at `index`, for quoting in an error message.
  func excerpt(_ index: Int) -> String {
    String(decoding: arguments[index].prefix(128), as: UTF8.self)
  }

  /// Converts an argument to a short ASCII string, which is cheap to hash, compare, and quote.
  private static func keyword(_ argument: [UInt8]) -> String {
    let bytes = argument.prefix(maxKeywordBytes).map { byte in
      byte > 127 ? UInt8(ascii: "?") : byte.uppercased
    }
    return String(decoding: bytes, as: UTF8.self)
  }

  func integer(_ index: Int) throws(CommandInterruption) -> Int64 {
    guard let number = Int64(redis: arguments[index]) else { throw .failure(.notAnInteger) }
    return number
  }

  /// Parses the argument at `index` as a database number.
  func database(_ index: Int) throws(CommandInterruption) -> Int {
    guard let number = Int32(exactly: try integer(index)) else {
      throw .failure("ERR value is out of range, value must between \(Int32.min) and \(Int32.max)")
    }
    guard (0..<RedisKeys.databaseCount).contains(Int(number)) else {
      throw .failure("ERR DB index is out of range")
    }
    return Int(number)
  }

  /// Returns the indices of the options that start at `start`, rejecting an implausibly long list.
  func optionIndices(from start: Int) throws(CommandInterruption) -> Range<Int> {
    guard count <= Self.maxOptionCommandArguments else { throw .failure(.syntax) }
    return min(start, count)..<count
  }
}

extension UInt8 {
  var uppercased: UInt8 { (97...122).contains(self) ? self - 32 : self }
  var lowercased: UInt8 { (65...90).contains(self) ? self + 32 : self }
}

extension Int64 {
  /// Parses an integer in the strict Redis format: an optional minus sign and no leading zeros.
  init?(redis text: some RandomAccessCollection<UInt8>) {
    let isNegative = text.first == UInt8(ascii: "-")
    let digits = text.dropFirst(isNegative ? 1 : 0)
    guard (1...19).contains(digits.count), digits.first != UInt8(ascii: "0") || text.count == 1
    else { return nil }
    var magnitude: UInt64 = 0
    for digit in digits {
      guard (UInt8(ascii: "0")...UInt8(ascii: "9")).contains(digit) else { return nil }
      magnitude = 10 * magnitude + UInt64(digit - UInt8(ascii: "0"))
    }
    guard magnitude <= (isNegative ? Int64.min : Int64.max).magnitude else { return nil }
    self = Int64(truncatingIfNeeded: isNegative ? 0 &- magnitude : magnitude)
  }
}

import RoostBase
import RoostWire

/// A list that is read and edited in its ``StoredValue`` encoding.
struct RedisList: Sendable {
  /// The cost of indexing one element.
  static let elementCost = 6

  private(set) var encoded = StoredValue.listHeader
  /// The position of each element's length prefix, followed by the length of the encoding.
  private var offsets = [StoredValue.headerByteCount]

  init() {}

  /// Creates a list from bytes that start with the list header, or returns `nil` if they are
  /// malformed or have too many elements.
  init?(encoded: [UInt8]) {
    self.encoded = encoded
    while count < RedisLimits.maxCollectionElements,
      let element = encoded.prefixedRange(at: offsets[count])
    {
      offsets.append(element.upperBound)
    }
    guard offsets.last == encoded.count else { return nil }
  }

  var count: Int { offsets.count - 1 }

  subscript(index: Int) -> ArraySlice<UInt8> { encoded[(offsets[index] + 4)..<offsets[index + 1]] }

  /// Replaces the list with `head`, the elements in `ranges`, and `tail`, in that order.
  mutating func rebuild(
    head: [[UInt8]] = [],
    keeping ranges: [Range<Int>],
    tail: [[UInt8]] = [],
    _ meter: inout WorkMeter
  ) throws(CommandInterruption) {
    let newCount = ranges.reduce(head.count + tail.count) { $0 + $1.count }
    guard newCount <= RedisLimits.maxCollectionElements else { throw .failure(.tooManyElements) }
    let addedByteCount = (head + tail).reduce(0) { $0 + 4 + $1.count }
    guard addedByteCount <= CommandLimits.valueByteCount else { throw .failure(.tooLarge) }
    try meter.charge(
      keys: 1,
      steps: head.count + ranges.count + tail.count,
      bytes: (encoded.count + addedByteCount) / 2 + 2 * newCount
    )
    var result = RedisList()
    // A transaction keeps the result and is charged only for its length, so reserve no more.
    var byteCount = StoredValue.headerByteCount + addedByteCount
    for range in ranges { byteCount += offsets[range.upperBound] - offsets[range.lowerBound] }
    result.encoded.reserveCapacity(byteCount)
    result.offsets.reserveCapacity(newCount + 1)
    for element in head { result.append(element) }
    for range in ranges {
      let shift = result.encoded.count - offsets[range.lowerBound]
      result.encoded += encoded[offsets[range.lowerBound]..<offsets[range.upperBound]]
      for index in range { result.offsets.append(offsets[index + 1] + shift) }
    }
    for element in tail { result.append(element) }
    self = result
  }

  private mutating func append(_ element: [UInt8]) {
    encoded.append(prefixed: element)
    offsets.append(encoded.count)
  }
}

/// An inclusive range of positions, in which negative numbers count from the end.
struct RankRange {
  private let first: Int64
  private let last: Int64

  /// Parses a command's second and third arguments.
  init(_ command: RedisCommand) throws(CommandInterruption) {
    first = try command.integer(2)
    last = try command.integer(3)
  }

  /// Returns the positions that exist in a collection of `count` elements.
  func indices(count: Int) -> Range<Int> {
    let start = max(first < 0 ? first + Int64(count) : first, 0)
    let end = min(last < 0 ? last + Int64(count) : last, Int64(count) - 1)
    return start <= end ? Int(start)..<Int(end + 1) : 0..<0
  }
}

import RoostBase
import RoostWire

/// A hash that is read and edited in its ``StoredValue`` encoding.
///
/// Each operation makes one pass over the fields and allocates only for the fields that it names.
/// Sets and sorted sets use the same layout with their own headers.
struct RedisHash: Sendable {
  /// The positions of a field's name and value, each of which follows a 4-byte length.
  struct Field {
    let name: Range<Int>
    let value: Range<Int>

    fileprivate var start: Int { name.lowerBound - 4 }
    fileprivate var end: Int { value.upperBound }
  }

  /// The cost of skipping one field.
  static let fieldCost = 8

  private(set) var encoded: [UInt8]
  private(set) var count = 0

  init(header: [UInt8] = StoredValue.hashHeader) { encoded = header }

  /// Creates a hash from bytes that start with a header, or returns `nil` if they are
  /// malformed.
  init?(encoded: [UInt8]) {
    self.encoded = encoded
    var end = StoredValue.headerByteCount
    while let field = field(at: end) {
      count += 1
      end = field.end
    }
    guard end == encoded.count else { return nil }
  }

  /// Returns the field that follows `previous`, or the first field if `previous` is `nil`.
  func field(after previous: Field?) -> Field? {
    field(at: previous?.end ?? StoredValue.headerByteCount)
  }

  /// Whether any field has a nonempty value, which no member of a set does.
  var hasValues: Bool {
    var current = field(after: nil)
    while current?.value.isEmpty == true { current = field(after: current) }
    return current != nil
  }

  /// All fields, in stored order.
  var fields: [Field] {
    var fields: [Field] = []
    fields.reserveCapacity(count)
    while let field = field(after: fields.last) { fields.append(field) }
    return fields
  }

  /// Appends a field whose name isn't in the hash.
  mutating func append(name: [UInt8], value: [UInt8]) {
    encoded.append(prefixed: name)
    encoded.append(prefixed: value)
    count += 1
  }

  /// Appends consecutive fields of another hash, whose names aren't in this one.
  mutating func append(_ fields: ArraySlice<Field>, of other: RedisHash) {
    guard let first = fields.first, let last = fields.last else { return }
    encoded += other.encoded[first.start..<last.end]
    count += fields.count
  }

  /// Returns the value of each named field, or `nil` for a field that doesn't exist.
  func values(
    of names: ArraySlice<[UInt8]>,
    _ meter: inout WorkMeter
  ) throws(CommandInterruption) -> [ArraySlice<UInt8>?] {
    var keys: [HashedBytes] = []
    for name in names { keys.append(try HashedBytes(name, &meter)) }
    let fields = try locate(keys, &meter)
    return keys.map { key in fields[key].map { encoded[$0.value] } }
  }

  /// Sets each named field, or removes it if the value is `nil`.
  ///
  /// If a name is repeated, its last value applies.
  mutating func update(
    _ changes: [(name: [UInt8], value: [UInt8]?)],
    _ meter: inout WorkMeter
  ) throws(CommandInterruption) {
    var names: [HashedBytes] = []
    var values: [HashedBytes: [UInt8]?] = [:]
    for change in changes {
      try meter.charge(steps: 2)
      let name = try HashedBytes(change.name, &meter)
      if values.updateValue(change.value, forKey: name) == nil { names.append(name) }
    }
    let addedByteCount = values.values.reduce(0) { $0 + ($1?.count ?? 0) }
    guard addedByteCount <= CommandLimits.valueByteCount else { throw .failure(.tooLarge) }
    let fields = try locate(names, &meter)
    try meter.charge(keys: 1, steps: fields.count, bytes: (encoded.count + addedByteCount) / 2)
    var result = [UInt8]()
    var position = 0
    // A transaction keeps the result and is charged only for its length, so reserve no more.
    var byteCount = fields.values.reduce(encoded.count) { $0 - ($1.end - $1.start) }
    for case (let name, let value?) in values { byteCount += 8 + name.bytes.count + value.count }
    result.reserveCapacity(byteCount)
    for (name, field) in fields.sorted(by: { $0.value.start < $1.value.start }) {
      if case let value?? = values[name] {
        result += encoded[position..<field.name.upperBound]
        result.append(prefixed: value)
      } else {
        result += encoded[position..<field.start]
        count -= 1
      }
      position = field.end
    }
    result += encoded[position...]
    for name in names where fields[name] == nil {
      guard case let value?? = values[name] else { continue }
      result.append(prefixed: name.bytes)
      result.append(prefixed: value)
      count += 1
    }
    encoded = result
  }

  /// Finds the fields that have the given names.
  ///
  /// A cheap filter skips most other fields. A client can choose names that collide in the filter,
  /// but is then charged for each collision.
  private func locate(
    _ names: [HashedBytes],
    _ meter: inout WorkMeter
  ) throws(CommandInterruption) -> [HashedBytes: Field] {
    try meter.charge(keys: 1, steps: 2 * names.count)
    let wanted = Set(names)
    var filter = [Bool](repeating: false, count: 64 * names.count)
    for name in names { filter[Self.slot(of: name.bytes, name.bytes.indices, filter.count)] = true }
    var fields: [HashedBytes: Field] = [:]
    var previous: Field?
    while fields.count < wanted.count, let field = field(after: previous) {
      previous = field
      try meter.charge(bytes: Self.fieldCost + 2 * field.name.count)
      guard filter[Self.slot(of: encoded, field.name, filter.count)] else { continue }
      try meter.charge(steps: 1)
      let name = try HashedBytes(Array(encoded[field.name]), &meter)
      if wanted.contains(name), fields[name] == nil { fields[name] = field }
    }
    return fields
  }

  /// Maps the bytes in `range` to an index below `slotCount`.
  private static func slot(of bytes: [UInt8], _ range: Range<Int>, _ slotCount: Int) -> Int {
    var hash: UInt64 = 1
    for index in range { hash = (hash ^ UInt64(bytes[index])) &* 0x9E37_79B9_7F4A_7C15 }
    return Int(hash.multipliedFullWidth(by: UInt64(slotCount)).high)
  }

  private func field(at offset: Int) -> Field? {
    guard let name = encoded.prefixedRange(at: offset),
      let value = encoded.prefixedRange(at: name.upperBound)
    else { return nil }
    return Field(name: name, value: value)
  }
}

extension [UInt8] {
  /// Returns the position of the bytes whose 4-byte length is at `offset`, or `nil` if they are
  /// incomplete.
  func prefixedRange(at offset: Int) -> Range<Int>? {
    let start = offset + 4
    guard start <= count else { return nil }
    let low = Int(self[offset]) | Int(self[offset + 1]) << 8
    let high = Int(self[offset + 2]) | Int(self[offset + 3]) << 8
    let end = start + (low | high << 16)
    return end <= count ? start..<end : nil
  }
}

package import RoostBase

extension Span<UInt8> {
  /// Reads bytes with a 16-bit length prefix, using `fieldName` in error messages.
  package mutating func readShortBytes(_ fieldName: String, limit: Int) throws(WireError) -> [UInt8]
  {
    let byteCount = Int(try read(UInt16.self))
    guard byteCount <= limit else {
      throw .tooLarge(field: fieldName, byteCount: UInt64(byteCount), limit: limit)
    }
    return try readBytes(byteCount)
  }

  /// Reads a key of 1 to ``CommandLimits/keyByteCount`` bytes.
  package mutating func readKey() throws(WireError) -> [UInt8] {
    let key = try readShortBytes("key", limit: CommandLimits.keyByteCount)
    guard !key.isEmpty else { throw .invalid("empty key") }
    return key
  }

  /// Reads a value with a 32-bit length prefix.
  package mutating func readValue() throws(WireError) -> [UInt8] {
    try readPrefixedBytes("value", limit: CommandLimits.valueByteCount)
  }

  /// Reads a nonempty lock name with a 16-bit length prefix.
  package mutating func readLockName() throws(WireError) -> [UInt8] {
    let name = try readShortBytes("lock name", limit: CommandLimits.lockNameByteCount)
    guard !name.isEmpty else { throw .invalid("empty lock name") }
    return name
  }
}

extension [UInt8] {
  /// Appends bytes with a 16-bit length prefix, which saturates like ``append(shortCount:)``.
  package mutating func append(short bytes: [UInt8]) {
    append(shortCount: bytes.count)
    append(contentsOf: bytes.span)
  }

  /// Appends a 16-bit length or element count, saturating at 65,535.
  ///
  /// Every request field has a lower limit, so its decoder rejects a saturated count.
  package mutating func append(shortCount count: Int) {
    append(littleEndian: UInt16(clamping: count))
  }
}

extension KeyRange: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    // The successor of a maximum-length key exceeds the key size limit by one byte.
    start = try input.readShortBytes("key", limit: CommandLimits.keyByteCount + 1)
    let end = try input.readShortBytes("key", limit: CommandLimits.keyByteCount + 1)
    self.end = end.isEmpty ? nil : end
  }

  package func encode(into output: inout [UInt8]) {
    output.append(short: start)
    output.append(short: end ?? [])
  }
}

extension Fence: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    lock = try input.readLockName()
    token = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(short: lock)
    output.append(littleEndian: token)
  }
}

extension Condition: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    switch try input.read(UInt8.self) {
    case 1: self = .absent
    case 2: self = .present
    case 3: self = .version(try input.read())
    case 4: self = .modified(try Revision(decoding: &input))
    case 5: self = .value(try input.readValue())
    default: throw .invalid("condition")
    }
  }

  package func encode(into output: inout [UInt8]) {
    switch self {
    case .absent: output.append(1)
    case .present: output.append(2)
    case .version(let version):
      output.append(3)
      output.append(littleEndian: version)
    case .modified(let revision):
      output.append(4)
      revision.encode(into: &output)
    case .value(let value):
      output.append(5)
      output.append(prefixed: value)
    }
  }
}

extension WriteOptions {
  /// Decodes the optional fields selected by `flags`.
  package init(flags: UInt8, decoding input: inout Span<UInt8>) throws(WireError) {
    guard flags & 0xC0 == 0 else { throw .invalid("write flags") }
    wantsPrevious = flags & Self.wantsPreviousFlag != 0
    switch flags & 14 {
    case 0: lifetime = .unbounded
    case 2: lifetime = .lease(try input.read())
    case 4: lifetime = .milliseconds(try input.read())
    case 8: lifetime = .keepExisting
    default: throw .invalid("write flags")
    }
    fence = flags & 16 == 0 ? nil : try Fence(decoding: &input)
    condition = flags & 32 == 0 ? nil : try Condition(decoding: &input)
  }

  /// Appends the optional fields selected by ``flags``.
  package func encodeFields(into output: inout [UInt8]) {
    switch lifetime {
    case .unbounded, .keepExisting: break
    case .lease(let id): output.append(littleEndian: id)
    case .milliseconds(let ttl): output.append(littleEndian: ttl)
    }
    fence?.encode(into: &output)
    condition?.encode(into: &output)
  }
}

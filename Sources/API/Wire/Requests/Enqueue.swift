package import RoostBase

/// An operation that creates a key whose name the store generates (kind 8).
///
/// The key consists of the prefix, a ``KeyStamp``, and the suffix. Keys with the same prefix
/// therefore sort by due time, and then in the order of their creation.
///
///     size  field
///     1     flags    bit 4 as in `WriteOptions`
///     2+n   prefix
///     2+n   suffix
///     4+n   value
///     8     delay    milliseconds of cluster time until the key is due
///     ...   fence    present if bit 4 is set
package struct Enqueue: Hashable, Sendable {
  package let prefix: [UInt8]
  package let suffix: [UInt8]
  package let value: [UInt8]
  package let delay: UInt64
  package let fence: Fence?

  package init(
    prefix: [UInt8],
    suffix: [UInt8] = [],
    value: [UInt8],
    delay: UInt64 = 0,
    fence: Fence? = nil
  ) {
    self.prefix = prefix
    self.suffix = suffix
    self.value = value
    self.delay = delay
    self.fence = fence
  }
}

extension Enqueue: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let flags = try input.read(UInt8.self)
    guard flags & ~16 == 0 else { throw .invalid("enqueue flags") }
    // The key must be short enough to be the name of a lock, or it could never be claimed.
    let limit = CommandLimits.lockNameByteCount - KeyStamp.byteCount
    prefix = try input.readShortBytes("key prefix", limit: limit)
    suffix = try input.readShortBytes("key suffix", limit: limit - prefix.count)
    value = try input.readValue()
    delay = try input.read()
    fence = flags == 0 ? nil : try Fence(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    output.append(fence == nil ? 0 : 16)
    output.append(short: prefix)
    output.append(short: suffix)
    output.append(prefixed: value)
    output.append(littleEndian: delay)
    fence?.encode(into: &output)
  }
}

/// The part of a key that ``Enqueue`` generates.
///
/// A stamp has the form `@TIME-REVISION-INDEX`, with 16, 16, and 4 lowercase hexadecimal digits.
/// The time is the cluster time at which the key is due, in nanoseconds and without the jumps that
/// restores add. The index is the number of keys that the command had already changed.
package enum KeyStamp {
  package static let byteCount = 39
  package static let marker = UInt8(ascii: "@")

  package static func bytes(dueTime: UInt64, revision: UInt64, index: UInt16) -> [UInt8] {
    let time = String(hexadecimal: dueTime)
    let revision = String(hexadecimal: revision)
    return Array("@\(time)-\(revision)-\(String(hexadecimal: index))".utf8)
  }

  /// Returns the due time of a name that starts with a stamp, or `nil` for any other name.
  package static func dueTime(of name: ArraySlice<UInt8>) -> UInt64? {
    guard name.count >= byteCount, name.first == marker else { return nil }
    return UInt64(String(decoding: name.dropFirst().prefix(16), as: UTF8.self), radix: 16)
  }
}

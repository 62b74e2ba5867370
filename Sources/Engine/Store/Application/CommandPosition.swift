package import RoostBase

/// The position of an application command in the log.
///
///     size  field
///     8     log index
///     4     offset of the request in the entry's payload
package struct CommandPosition: Hashable, Sendable {
  package let index: LogIndex
  package let offset: UInt32

  package init(index: LogIndex, offset: UInt32) {
    self.index = index
    self.offset = offset
  }
}

extension CommandPosition: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    index = try LogIndex(decoding: &input)
    offset = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    index.encode(into: &output)
    output.append(littleEndian: offset)
  }
}

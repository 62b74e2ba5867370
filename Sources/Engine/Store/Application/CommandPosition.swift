package import RoostBase
import RoostWire

/// The position of an application command in the log.
///
///     size  field
///     8     log index
///     4     offset of the request in the entry's payload
package struct CommandPosition: Hashable, Comparable, Sendable {
  package let index: LogIndex
  package let offset: UInt32

  package init(index: LogIndex, offset: UInt32) {
    self.index = index
    self.offset = offset
  }

  package static func < (left: Self, right: Self) -> Bool {
    (left.index, left.offset) < (right.index, right.offset)
  }

  /// Marks the command as skipped in the payload of its entry.
  package func markSkipped(in payload: inout [UInt8]) {
    var start = Int(offset)
    guard let request = ReplicatedState.nextRequest(in: payload, at: &start) else { return }
    MachineCommand.markSkipped(at: request, in: &payload)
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

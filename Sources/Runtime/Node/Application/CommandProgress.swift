import RoostBase
import RoostStore

/// A node's record of the application command that it is applying.
///
/// The record is written before each command but is never synced, so it survives the death of the
/// process but not always that of the operating system. Losing it only delays a halt.
///
///     size  field
///     4     checksum of the executable's identity
///     24    current and suspect command; an index of 0 means none
///     4     CRC-32C of the preceding bytes
struct CommandProgress: Equatable, Sendable {
  var executable: UInt32
  /// The command that is being applied.
  var current: CommandPosition?
  /// The last command that was interrupted, unless it has been completed since.
  var suspect: CommandPosition?

  /// Takes over the record of the previous process, and returns whether to halt before ``suspect``.
  ///
  /// A node halts if the previous process ran the same executable and ended in a command that had
  /// been interrupted before. One interruption proves little, because a busy node spends much of
  /// its time in commands and may be killed at any moment.
  ///
  /// A halted process doesn't end in a command, so its successor always tries the command again.
  mutating func resume(executable: UInt32) -> Bool {
    let halts = current != nil && current == suspect && executable == self.executable
    self.executable = executable
    suspect = current ?? suspect
    current = nil
    return halts
  }

  mutating func finish(_ position: CommandPosition) {
    current = nil
    if suspect == position { suspect = nil }
  }
}

extension CommandProgress: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    let checksum = CRC32C(of: input.extracting(droppingLast: min(input.count, 4))).value
    executable = try input.read()
    current = try Self.position(decoding: &input)
    suspect = try Self.position(decoding: &input)
    guard try input.read(UInt32.self) == checksum else { throw .checksum }
  }

  private static func position(
    decoding input: inout Span<UInt8>
  ) throws(WireError) -> CommandPosition? {
    let position = try CommandPosition(decoding: &input)
    return position.index == .zero ? nil : position
  }

  func encode(into output: inout [UInt8]) {
    let start = output.count
    output.append(littleEndian: executable)
    for position in [current, suspect] {
      (position ?? CommandPosition(index: .zero, offset: 0)).encode(into: &output)
    }
    let checksum = CRC32C(of: output.span.extracting(droppingFirst: start)).value
    output.append(littleEndian: checksum)
  }
}

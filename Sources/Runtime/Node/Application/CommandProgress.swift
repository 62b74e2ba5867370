import RoostBase
import RoostReplica
import RoostStore

/// A node's record of the application commands that it has started and completed.
///
/// The record is written before each command but isn't synced, so it survives the death of the
/// process but not of the operating system. It is synced only at startup, at shutdown, before a
/// vote to skip a command, and when ``suspect`` is cleared.
///
///     size  field
///     8     checksums of the boot ID and of the executable's identity, 4 bytes each
///     2     flags: is closed, is complete
///     1     interruption count
///     36    current, suspect, and highest command; an index of 0 means none
///     16    first and last held entry
///     4     CRC-32C of the preceding bytes
struct CommandProgress: Equatable, Sendable {
  /// The number of consecutive interruptions of one command after which a node halts.
  ///
  /// One interruption proves little, because a busy node spends much of its time in commands and
  /// may be killed at any moment.
  static let interruptionsBeforeHalt: UInt8 = 2

  /// The boot during which the record was written, or 0 if it is unknown.
  var boot: UInt32
  var executable: UInt32
  /// Whether the record was synced at shutdown.
  var isClosed = false
  /// Whether ``highest`` is exact instead of a lower bound.
  var isComplete = true
  var interruptionCount: UInt8 = 0
  /// The command that is being applied.
  var current: CommandPosition?
  /// The command that was interrupted and hasn't been completed since.
  var suspect: CommandPosition?
  /// The last command in the log that any process of this node has completed.
  var highest: CommandPosition?
  /// The entries that may contain a skipped command, which mustn't be replayed at startup.
  var heldEntries: ClosedRange<LogIndex>?

  /// Takes over the record of the previous process, and returns whether to halt before ``suspect``.
  ///
  /// A halt uses up one interruption, so restarting a halted node tries the command again. So does
  /// starting another executable.
  mutating func resume(boot: UInt32, executable: UInt32) -> Bool {
    // No command after a suspect is started until a sync has cleared the suspect.
    let isIntact = isClosed || suspect != nil || boot != 0 && boot == self.boot
    if !isIntact { isComplete = false }
    if let current {
      interruptionCount = current == suspect ? interruptionCount &+ 1 : 1
      suspect = current
    }
    let halts = interruptionCount >= Self.interruptionsBeforeHalt && executable == self.executable
    interruptionCount = min(interruptionCount, Self.interruptionsBeforeHalt - 1)
    (self.boot, self.executable, isClosed, current) = (boot, executable, false, nil)
    return halts
  }

  /// Records the start of a command, and returns whether the record must be synced first.
  mutating func begin(_ position: CommandPosition) -> Bool {
    current = position
    return suspect.map { $0 < position } == true && clearSuspect()
  }

  /// Records the end of a command, and returns whether the record must be synced before replying.
  mutating func finish(_ position: CommandPosition) -> Bool {
    current = nil
    highest = max(highest ?? position, position)
    return suspect == position && clearSuspect()
  }

  private mutating func clearSuspect() -> Bool {
    (suspect, interruptionCount) = (nil, 0)
    return true
  }

  /// Records that the node has applied every entry that an earlier process could have applied.
  mutating func didCatchUp(through index: LogIndex) {
    let position = CommandPosition(index: index, offset: .max)
    highest = max(highest ?? position, position)
    isComplete = true
  }

  /// Returns whether the node ever applied a command, and holds its entry if not.
  mutating func vote(onSkipping position: CommandPosition) -> SkipVote {
    if let highest, position <= highest { return .applied }
    guard isComplete else { return .unknown }
    let held = heldEntries ?? position.index...position.index
    heldEntries = min(held.lowerBound, position.index)...max(held.upperBound, position.index)
    return .notApplied
  }
}

extension CommandProgress: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    let checksum = CRC32C(of: input.extracting(droppingLast: min(input.count, 4))).value
    boot = try input.read()
    executable = try input.read()
    isClosed = try input.readFlag("closed flag")
    isComplete = try input.readFlag("complete flag")
    interruptionCount = try input.read()
    current = try Self.position(decoding: &input)
    suspect = try Self.position(decoding: &input)
    highest = try Self.position(decoding: &input)
    let (first, last) = (try LogIndex(decoding: &input), try LogIndex(decoding: &input))
    guard try input.read(UInt32.self) == checksum, first <= last else { throw .checksum }
    heldEntries = last == .zero ? nil : first...last
  }

  private static func position(
    decoding input: inout Span<UInt8>
  ) throws(WireError) -> CommandPosition? {
    let position = try CommandPosition(decoding: &input)
    return position.index == .zero ? nil : position
  }

  func encode(into output: inout [UInt8]) {
    let start = output.count
    output.append(littleEndian: boot)
    output.append(littleEndian: executable)
    output += [isClosed ? 1 : 0, isComplete ? 1 : 0, interruptionCount]
    for position in [current, suspect, highest] {
      (position ?? CommandPosition(index: .zero, offset: 0)).encode(into: &output)
    }
    (heldEntries?.lowerBound ?? .zero).encode(into: &output)
    (heldEntries?.upperBound ?? .zero).encode(into: &output)
    let checksum = CRC32C(of: output.span.extracting(droppingFirst: start)).value
    output.append(littleEndian: checksum)
  }
}

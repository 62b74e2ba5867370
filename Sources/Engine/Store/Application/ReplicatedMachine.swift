package import RoostBase
package import RoostValues
package import RoostWire

/// A type-erased application state machine that shares the log with the key-value store.
///
/// Conforming types must have value semantics, because snapshots are written from a copy while the
/// original keeps applying commands. Commands, queries, and snapshot parts are opaque to the store.
package protocol ReplicatedMachine: Sendable {
  /// The highest version whose data this machine preserves.
  var version: UInt16 { get }
  /// The name that is stored with the machine's data, or an empty array if it has none.
  var name: [UInt8] { get }
  /// The observer that is notified before and after each command, if any.
  var observer: (any CommandObserver)? { get }
  /// Decodes a command and returns the version that introduced it.
  func version(of command: [UInt8]) throws(WireError) -> Int
  /// Applies a command deterministically, based only on the current state and the arguments.
  mutating func apply(_ command: [UInt8], at context: MachineContext) -> MachineReply
  /// Executes a read-only query against the current state.
  func answer(_ query: [UInt8], at context: QueryContext) -> MachineReply
  /// Returns an iterator over the snapshot's parts.
  ///
  /// The caller consumes the iterator on another thread.
  func makeParts() -> any SnapshotPartIterator
  /// Restores one snapshot part.
  ///
  /// Parts are passed in order to a newly created machine.
  mutating func restore(_ part: [UInt8]) throws(WireError)
}

/// The context in which a command is applied, which is identical on every node.
package struct MachineContext: Sendable {
  package let index: LogIndex
  package let time: ClusterTime
  /// The state machine version that all members support.
  package let version: UInt16
  /// The version of the state machine that encoded the command.
  package var writerVersion: UInt16 = 1
  /// The offset of the command's request in its entry.
  var offset: UInt32 = 0

  package var position: CommandPosition { CommandPosition(index: index, offset: offset) }
}

/// An observer of the calls into an application's state machine, which must not affect them.
package protocol CommandObserver: Sendable {
  func willApply(at position: CommandPosition)
  /// Handles the result of a command, and returns the work that it took, in `WorkBudget` units.
  func didApply(_ command: [UInt8], at context: MachineContext, reply: MachineReply) -> Int
}

/// An iterator over the encoded parts of a state machine's snapshot.
package protocol SnapshotPartIterator: Sendable {
  /// Encodes the next part.
  ///
  /// - Returns: The encoded part, or `nil` if there are no more parts.
  /// - Throws: An error if the part can't be encoded, which fails the snapshot.
  mutating func next() throws -> [UInt8]?
  /// Throws an error if a part that ``next()`` returned couldn't be restored.
  ///
  /// A snapshot replaces the log, so a node that saved such a part could never start again.
  func verify(_ part: [UInt8]) throws
}

extension SnapshotPartIterator {
  package func verify(_ part: [UInt8]) throws {}
}

extension ReplicatedMachine {
  package var name: [UInt8] { [] }
  package var observer: (any CommandObserver)? { nil }

  /// Returns a hash of the snapshot parts that doesn't depend on their order.
  ///
  /// This encodes the entire state, so don't call it on the event loop.
  package func hashOfParts() -> UInt64 {
    var parts = makeParts()
    var hash = UInt64(0)
    // The order of the parts can differ between members with equal states, so they may hash
    // different parts before one fails to encode. Return a fixed value so that they still agree.
    do {
      while let part = try parts.next() {
        hash &+= StateHash.mix(UInt64(CRC32C(of: part.span).value) ^ UInt64(part.count) << 32)
      }
    } catch { return .max }
    return hash
  }

  /// Throws if data was written by a state machine with another name.
  func checkName(of writer: MachineIdentity?) throws(WireError) {
    guard let other = writer?.name, !other.isEmpty, !name.isEmpty, other != name else { return }
    throw .incompatible(
      """
      the data belongs to the state machine '\(String(decoding: other, as: UTF8.self))', but this \
      node runs '\(String(decoding: name, as: UTF8.self))'
      """
    )
  }

  /// Decodes a command that is meant for this machine and returns the version that introduced it.
  package func validate(_ command: MachineCommand) throws(WireError) -> Int {
    try checkName(of: command.writer)
    return try WriterVersion.with(Int(command.writerVersion)) { () throws(WireError) in
      try version(of: command.bytes)
    }
  }

  /// Checks that this version of the machine can decode a command that a leader accepted.
  func checkAccepted(_ command: MachineCommand, at index: LogIndex) throws(WireError) {
    try checkName(of: command.writer)
    do { _ = try validate(command) } catch {
      throw .incompatible(
        """
        cannot decode the command in log entry \(index): \(error). The cluster accepted this \
        command, so every member must apply it. Run the version of the application that accepted \
        it, or make the command type decode that format
        """
      )
    }
  }
}

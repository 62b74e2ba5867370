package import RoostBase
package import RoostWire

/// A type-erased application state machine that shares the log with the key-value store.
///
/// Conforming types must have value semantics, because snapshots are written from a copy while the
/// original keeps applying commands. Commands, queries, and snapshot parts are opaque to the store.
package protocol ReplicatedMachine: Sendable {
  /// The highest version whose data this machine preserves.
  var version: UInt8 { get }
  /// Decodes a command and returns the version that introduced it.
  func version(of command: [UInt8]) throws(WireError) -> Int
  /// Applies a command deterministically, based only on the current state and the arguments.
  mutating func apply(_ command: [UInt8], at context: MachineContext) -> MachineReply
  /// Executes a read-only query against the current state.
  func executeQuery(_ query: [UInt8]) -> MachineReply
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
  package let version: UInt8
}

/// An iterator over the encoded parts of a state machine's snapshot.
package protocol SnapshotPartIterator: Sendable {
  /// Encodes the next part.
  ///
  /// - Returns: The encoded part, or `nil` if there are no more parts.
  /// - Throws: An error if the part can't be encoded, which fails the snapshot.
  mutating func next() throws -> [UInt8]?
}

extension ReplicatedMachine {
  /// Checks that this version of the machine can decode a command that a leader accepted.
  func checkAccepted(_ command: [UInt8], at index: LogIndex) throws(WireError) {
    do { _ = try version(of: command) } catch {
      throw .incompatible(
        """
        cannot decode the command in log entry \(index): \(error). The cluster accepted this \
        command, so it can't be skipped. Run the version of the application that accepted it, or \
        make the command type decode that format
        """
      )
    }
  }
}

extension ReplicatedState {
  /// Returns the reason why this binary must not apply an entry, or `nil` if it can.
  ///
  /// Call this before applying an entry that another process proposed. Skipping a command that
  /// other replicas applied would silently lose an acknowledged write.
  package func incompatibility(with payload: [UInt8], at index: LogIndex) -> String? {
    guard let machine, !(machine is OpaqueMachine) else { return nil }
    var offset = 0
    while let request = Self.nextRequest(in: payload, at: &offset) {
      guard let command = MachineCommand(inRequest: payload.span.extracting(request)),
        !command.isRejected
      else { continue }
      do { try machine.checkAccepted(command.bytes, at: index) } catch { return "\(error)" }
    }
    return nil
  }

  mutating func applyToMachine(
    _ command: MachineCommand,
    into output: inout AppliedOutput
  ) throws(Failure) {
    // An older member might produce a different reply or have no state machine at all.
    guard machine != nil, command.version <= level.machine else { throw Failure(.unsupported) }
    if let fence = command.fence, !isFenceValid(fence) {
      throw Failure(.fenced, bytes: fence.lock)
    }
    guard !command.isRejected else { return output.reply(.machine(.decodingFailed)) }
    try requireStorageSpace()
    let context = MachineContext(index: appliedIndex, time: time, version: level.machine)
    guard let reply = machine?.apply(command.bytes, at: context) else { return }
    output.reply(.machine(reply.sizeChecked))
  }

  func queryMachine(_ query: [UInt8], into output: inout [UInt8]) throws(Failure) {
    guard let machine, level.machine > 0 else { throw Failure(.unsupported) }
    Reply.machine(machine.executeQuery(query).sizeChecked).encode(into: &output)
  }
}

extension MachineReply {
  /// This reply, or `encodingFailed` if it exceeds the maximum reply size.
  fileprivate var sizeChecked: MachineReply {
    if case .response(let bytes) = self, bytes.count > CommandLimits.valueByteCount {
      return .encodingFailed
    }
    return self
  }
}

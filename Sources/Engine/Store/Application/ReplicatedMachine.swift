package import RoostBase
package import RoostWire

/// The seam for the application's own state machine, which lives beside keys, sessions and locks, under the same log.
///
/// It is a value, like everything in the state: a snapshot is written from a copy while the original goes on. Bytes that a
/// command, a question or a part consists of are the machine's own business.
package protocol ReplicatedMachine: Sendable {
  /// The highest version whose data this machine preserves.
  var version: UInt8 { get }
  /// Decodes a command and returns the version that introduced it.
  func version(of command: [UInt8]) throws(WireError) -> Int
  /// Applies a command; nothing but the machine, the command and its moment may decide what happens.
  mutating func apply(_ command: [UInt8], at moment: MachineContext) -> MachineReply
  /// Answers a question from the machine as it is.
  func answer(_ question: [UInt8]) -> MachineReply
  /// What a snapshot consists of; it is read on another thread.
  func makeParts() -> any MachineParts
  /// Takes in one part of a snapshot; all come in order, to a machine that is new.
  mutating func restore(_ part: [UInt8]) throws(WireError)
}

/// Where in the log a command stands, the same on every node.
package struct MachineContext: Sendable {
  package let index: LogIndex
  package let time: ClusterTime
  /// The version of the machine that every member has.
  package let version: UInt8
}

/// The parts of a machine, one after the other.
package protocol MachineParts: Sendable {
  /// The next part's bytes; nil after the last.
  ///
  /// - Throws: If the part can't be written: then there can be no snapshot.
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
    // An older member would answer otherwise, or has no such machine.
    guard machine != nil, command.version <= level.machine else { throw Failure(.unsupported) }
    if let lockGuard = command.fence, !holds(lockGuard) {
      throw Failure(.fenced, bytes: lockGuard.lock)
    }
    guard !command.isRejected else { return output.reply(.machine(.unreadable)) }
    let moment = MachineContext(index: appliedIndex, time: time, version: level.machine)
    guard let reply = machine?.apply(command.bytes, at: moment) else { return }
    output.reply(.machine(reply.withinLimit))
  }

  func queryMachine(_ question: [UInt8], into output: inout [UInt8]) throws(Failure) {
    guard let machine, level.machine > 0 else { throw Failure(.unsupported) }
    Reply.machine(machine.answer(question).withinLimit).encode(into: &output)
  }
}

extension MachineReply {
  /// The same, unless it is longer than a reply may be.
  fileprivate var withinLimit: MachineReply {
    if case .answered(let bytes) = self, bytes.count > CommandLimits.valueByteCount {
      return .unsendable
    }
    return self
  }
}

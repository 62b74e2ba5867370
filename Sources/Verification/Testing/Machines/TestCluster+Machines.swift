import RoostClient
public import RoostValues

extension TestCluster {
  /// An error indicating a bug in the application's state machine.
  ///
  /// A test cluster applies every command to several instances of the state machine, one of which
  /// it frequently restores from a snapshot. It compares their responses, snapshots, and stored
  /// properties, and the results of the queries that the test makes. If the state machine is
  /// `Equatable`, its `==` replaces the comparison of properties.
  public struct StateMachineViolation: Error, CustomStringConvertible {
    /// A kind of bug.
    @nonexhaustive
    public enum Kind: Sendable, Hashable {
      /// Two instances that applied the same commands differ.
      case nondeterministic
      /// A snapshot can't be saved or loaded, or doesn't preserve the complete state.
      case invalidSnapshot
      /// The next version can't read the old data, or treats the old commands differently.
      case incompatibleUpgrade
    }

    /// The kind of bug.
    public let kind: Kind
    /// A description that names the state machine's type and what differed.
    public let description: String
  }

  /// Performs a rolling upgrade of the state machine, and fast-forwards until it is complete.
  ///
  /// Each member restarts with its data, and catches up before the next one restarts. When the call
  /// returns, the new version is active.
  ///
  /// - Parameter machine: The next version of the state machine.
  /// - Throws: ``StateMachineViolation`` if `machine` can't continue from the current data, or
  ///   `RoostError` if the cluster runs no state machine, runs a newer one, or doesn't recover.
  public func upgrade<Machine: StateMachine>(to machine: Machine.Type) async throws {
    for id in 1...driver.memberCount { try await upgrade(.number(id), to: machine) }
    try await wait(for: "version \(Machine.version) to become active") {
      await driver.isActive(machineVersion: Machine.version)
    }
  }

  /// Restarts one member with the next version of the state machine, and fast-forwards until it has
  /// caught up.
  ///
  /// Use this method to test a cluster that runs two versions. The new version becomes active only
  /// after all members have been upgraded.
  ///
  /// - Parameters:
  ///   - member: The member to upgrade.
  ///   - machine: The next version of the state machine.
  /// - Throws: ``StateMachineViolation`` if `machine` can't continue from the current data, or
  ///   `RoostError` if the cluster runs no state machine, runs a newer one, or doesn't recover.
  public func upgrade<Machine: StateMachine>(
    _ member: Member,
    to machine: Machine.Type
  ) async throws {
    guard let audit = driver.audit else {
      let message = "the test cluster runs no state machine; use TestCluster.with(running:)"
      throw RoostError(.invalid, message)
    }
    let current = audit.type
    let next = try MachineType(machine)
    guard next.version >= current.version else {
      let message = "cannot downgrade from version \(current.version) to version \(next.version)"
      throw RoostError(.invalid, message)
    }
    let index = try await requireIndex(of: member)
    if next.id != current.id { try audit.upgrade(to: next) }
    await driver.restart(index, running: audit.makeMemberMachine(next))
    try await wait(for: "member \(index + 1) to restart") { await driver.isReady(index) }
  }
}

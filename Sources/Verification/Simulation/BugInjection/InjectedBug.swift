import RoostStorage
package import RoostJournal
package import RoostRaft
package import RoostReplica
package import RoostStore

/// A bug that a simulation must find: in one of the modules, in what drives a server, or in a client.
package enum InjectedBug: Equatable, Sendable {
  case raft(ConsensusBug)
  case replica(ReplicaBug)
  case state(StateBug)
  case journal(JournalBug)
  case shell(DriverBug)
  case client(ClientBug)

  /// Every bug, under a name of its own.
  package static var catalog: [(name: String, bug: InjectedBug)] {
    ConsensusBug.allCases.map { ("raft." + $0.rawValue, .raft($0)) }
      + ReplicaBug.allCases.map { ("replica." + $0.rawValue, .replica($0)) }
      + StateBug.allCases.map { ("state." + $0.rawValue, .state($0)) }
      + JournalBug.allCases.map { ("journal." + $0.rawValue, .journal($0)) }
      + DriverBug.allCases.map { ("shell." + $0.rawValue, .shell($0)) }
      + ClientBug.allCases.map { ("client." + $0.rawValue, .client($0)) }
  }

  package init?(_ name: String) {
    guard let found = Self.catalog.first(where: { $0.name == name }) else { return nil }
    self = found.bug
  }

  /// Whether this build can plant bugs.
  package static var canInject: Bool {
    #if INJECTED_BUGS
    true
    #else
    false
    #endif
  }

  /// An empty state, with the bug if it is one of the state machine.
  static func state(_ plan: SimulationPlan) -> ReplicatedState {
    var state = ReplicatedState(limits: plan.stateLimits)
    state.machine = plan.machine
    return injected(plan.bug, in: state)
  }

  /// Settings of a journal, with the bug if it is one of the journal.
  static func settings(_ bug: InjectedBug?, _ settings: JournalSettings) -> JournalSettings {
    #if INJECTED_BUGS
    if case .journal(let bug) = bug { return settings.injecting(bug) }
    #endif
    return settings
  }

  /// A state with the bug, if it is one of the state machine.
  static func injected(_ bug: InjectedBug?, in state: ReplicatedState) -> ReplicatedState {
    #if INJECTED_BUGS
    if case .state(let bug) = bug { return state.injecting(bug) }
    #endif
    return state
  }

  /// Returns `work` without its term and vote if that bug is injected.
  static func apply(_ bug: InjectedBug?, to work: StorageRequest) -> StorageRequest {
    #if INJECTED_BUGS
    if bug == .shell(.voteNotWritten), case .write(var write) = work {
      write.forgetHardState()
      return .write(write)
    }
    #endif
    return work
  }

  static func inject(_ bug: InjectedBug?, into replica: inout Replica) {
    #if INJECTED_BUGS
    switch bug {
    case .raft(let bug): replica.inject(bug)
    case .replica(let bug): replica.inject(bug)
    default: break
    }
    #endif
  }
}

/// Mistakes in what a shell does between replica, disk and network.
package enum DriverBug: String, CaseIterable, Sendable {
  /// Writes are reported as durable when they are handed over.
  case reportBeforeSync
  /// The completion of any write is taken for that of the newest.
  case reportNewest
  /// Term and vote are not written.
  case voteNotWritten
  /// Term and vote are not read at a start.
  case voteForgottenAtStart
  /// The last entry is taken for a torn one at every start.
  case tailForgottenAtStart
  /// After damage the node forgets that it had more.
  case damageForgotten
  /// A node whose disk was lost comes back under its old identity.
  case lostDiskKeepsIdentity
  /// A copy of a data directory is taken for one that was moved.
  case copyTakenForMoved
  /// After a pause, what waited is looked at before the time is.
  case noTickBeforeInput
  /// Linearizable queries are answered as serializable ones.
  case readsNotConfirmed
  /// Replies of one turn on one connection go to each other's callers.
  case repliesSwapped
  /// What is handed on is sent twice, the second time under another name.
  case handedOnTwice
  /// Replies to what was handed on are dropped.
  case handedOnRepliesDropped
  /// A lost link is not dialled again.
  case linkNotRedialled
}

/// Mistakes that a client could make.
package enum ClientBug: String, CaseIterable, Sendable {
  /// A request is sent again under another name.
  case newNameForRetry
  /// Every request says that all replies before it have come.
  case acknowledgesUnheard
}

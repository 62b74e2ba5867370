import RoostServer
import RoostStorage
package import RoostCodec
package import RoostJournal
package import RoostRaft
package import RoostReplica
package import RoostStore

/// A deliberate bug that the simulator must detect.
///
/// The bug can be in a production module, the server driver, or a client.
package enum InjectedBug: Equatable, Sendable {
  case raft(ConsensusBug)
  case replica(ReplicaBug)
  case state(StateBug)
  case journal(JournalBug)
  case frontend(FrontendBug)
  case driver(DriverBug)
  case client(ClientBug)
  case lifecycle(LifecycleBug)

  /// All injectable bugs, each with a unique name.
  package static var catalog: [(name: String, bug: InjectedBug)] {
    ConsensusBug.allCases.map { ("raft." + $0.rawValue, .raft($0)) }
      + ReplicaBug.allCases.map { ("replica." + $0.rawValue, .replica($0)) }
      + StateBug.allCases.map { ("state." + $0.rawValue, .state($0)) }
      + JournalBug.allCases.map { ("journal." + $0.rawValue, .journal($0)) }
      + FrontendBug.allCases.map { ("frontend." + $0.rawValue, .frontend($0)) }
      + DriverBug.allCases.map { ("driver." + $0.rawValue, .driver($0)) }
      + ClientBug.allCases.map { ("client." + $0.rawValue, .client($0)) }
      + LifecycleBug.allCases.map { ("lifecycle." + $0.rawValue, .lifecycle($0)) }
  }

  package init?(_ name: String) {
    guard let entry = Self.catalog.first(where: { $0.name == name }) else { return nil }
    self = entry.bug
  }

  /// Whether the cluster stays available despite the bug, so that only an incident reveals it.
  var affectsOnlyClients: Bool {
    [
      .replica(.stuckNodeKeepsClients), .replica(.stuckNodeForwardsWrites),
      .client(.keepsConnectionToStaleNode),
    ].contains(self)
  }

  /// Returns whether `plan` is of the kind that finds the bug in the least time.
  package func isWorthSearching(with plan: SimulationPlan) -> Bool {
    if self == .replica(.pendingRetriesLogged) { return plan.load != nil }
    if self == .raft(.resendForStaleReplies) {
      return plan.load?.bottleneck == .uplink && plan.load?.trigger == .pausedFollower
    }
    if case .frontend = self {
      // The requests must share a turn with a commit, which is likelier if turns start late.
      let hasLateTurns = plan.turnDelay.upperBound > SimulationPlan.millisecond
      return hasLateTurns && plan.httpClients.contains { $0.behavior == .etcd }
    }
    return affectsOnlyClients ? plan.hasDiskIncident : plan.isCompact
  }

  /// Whether this build supports bug injection.
  package static var canInject: Bool {
    #if INJECTED_BUGS
    true
    #else
    false
    #endif
  }

  /// Returns an empty state, with the plan's bug injected if it is a state machine bug.
  static func initialState(_ plan: SimulationPlan) -> ReplicatedState {
    var state = ReplicatedState(limits: plan.stateLimits)
    state.machine = plan.machine
    return injected(plan.bug, in: state)
  }

  /// Returns the plan's journal settings, with its bug injected if it is a journal bug.
  static func journalSettings(_ plan: SimulationPlan) -> JournalSettings {
    var settings = plan.journal
    // A run lasts about a minute, and should include several passes.
    settings.scrubInterval = .seconds(10)
    #if INJECTED_BUGS
    if case .journal(let bug) = plan.bug { return settings.injecting(bug) }
    #endif
    return settings
  }

  /// Returns `state` with `bug` injected if it is a state machine bug.
  static func injected(_ bug: InjectedBug?, in state: ReplicatedState) -> ReplicatedState {
    #if INJECTED_BUGS
    if case .state(let bug) = bug { return state.injecting(bug) }
    #endif
    return state
  }

  /// Returns `work` without its term and vote if `bug` is `voteNotWritten`.
  static func apply(_ bug: InjectedBug?, to work: StorageRequest) -> StorageRequest {
    #if INJECTED_BUGS
    if bug == .driver(.voteNotWritten), case .write(var write) = work {
      write.dropHardState()
      return .write(write)
    }
    #endif
    return work
  }

  static func inject(_ bug: InjectedBug?, into server: inout Server) {
    #if INJECTED_BUGS
    if case .frontend(let bug) = bug { server.inject(bug) }
    #endif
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

/// Bugs in the driver that connects a replica to the disk and network.
package enum DriverBug: String, CaseIterable, Sendable {
  /// Reports writes as durable as soon as they are submitted.
  case reportBeforeSync
  /// Reports the newest write as durable when any write completes.
  case reportNewest
  /// Doesn't persist the term and vote.
  case voteNotWritten
  /// Doesn't restore the term and vote at startup.
  case voteNotRestored
  /// Discards the last entry at every startup, as if it were torn.
  case lastEntryNotRestored
  /// Ignores that corruption truncated the log.
  case corruptionIgnored
  /// Reuses a node's old incarnation after its disk is replaced.
  case lostDiskKeepsIdentity
  /// Treats a copied data directory as one that was moved.
  case copyTreatedAsMove
  /// Resumes from a pause by processing pending input without first advancing the clock.
  case noTickBeforeInput
  /// Serves linearizable reads as serializable reads.
  case readsNotConfirmed
  /// Swaps the correlation IDs of replies sent together on a connection.
  case repliesSwapped
  /// Forwards each request twice, the second time with a different request ID.
  case forwardedTwice
  /// Drops replies to forwarded requests.
  case forwardedRepliesDropped
  /// Doesn't reconnect after losing a peer connection.
  case peerNotReconnected
  /// Doesn't tell storage that the disk has completions.
  case diskSignalIgnored
}

/// Bugs that can be injected into a client.
package enum ClientBug: String, CaseIterable, Sendable {
  /// Retries a request with a different request ID.
  case retryWithNewIdentity
  /// Acknowledges all earlier replies, including those that haven't arrived.
  case acknowledgeUnreceivedReplies
  /// Leaves a node only for another endpoint, even if one address stands for the whole cluster.
  case keepsConnectionToStaleNode
}

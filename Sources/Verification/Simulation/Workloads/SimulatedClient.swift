import RoostBase
import RoostClientCore
import RoostWire

/// A simulated process that runs the production client state machine.
final class SimulatedClient {
  let index: Int
  let plan: ClientPlan
  /// The number of times this client has restarted.
  private(set) var generation = 0
  var machine: ClientMachine
  /// Maps each active watch to its index in `SimulatedCluster.watches`.
  var watches: [WatchID: Int] = [:]
  var clock: VirtualClock
  var random: SplitMix64
  var effects = ClientEffects()
  var connections: [UInt64: SimulatedConnection] = [:]
  /// The node of the process's latest connection, if any.
  var lastDialedNode: Int?
  /// The in-flight calls, of which those of a load have no lane.
  var calls: [CallID: (historyIndex: Int, lane: Int?)] = [:]
  /// The calls to cancel, each with the number of the machine's inputs that precede that.
  var cancellations: [(call: CallID, inputCount: UInt64)] = []
  var nextTick: UInt64 = .max
  /// The follow-up call queued for each lane.
  ///
  /// A lane issues one call at a time. A client runs several lanes to make concurrent calls.
  var followUpCalls: [Int: CallKind] = [:]
  /// The fencing tokens of recent lock grants.
  var knownTokens: [UInt64] = []
  /// The locks that the application has acquired and hasn't tried to release, by fencing token.
  var ownedLocks: [UInt64: [[UInt8]]] = [:]
  var knownLeases: [UInt64] = []
  /// The leases being kept alive, oldest first.
  var keepAliveLeases: [UInt64] = []
  var lastRevision: Revision?
  /// The highest revision that this process has seen in a response.
  var highestRevision = Revision.zero
  /// The number of watches that failed with `permissionDenied` and will be retried.
  var rejectedWatchCount = 0
  /// The session that was open when the cluster was replaced, whose end the client can't foresee.
  var formerSession: SessionID?
  /// The requests that failed with an unknown outcome.
  var unknownOutcomes: [Outcome] = []

  init(
    index: Int,
    plan: SimulationPlan,
    endpoints: [String],
    clock: VirtualClock,
    random: SplitMix64
  ) {
    self.index = index
    self.plan = plan.clients[index]
    self.clock = clock
    self.random = random
    var settings = plan.clientSettings
    if self.plan.hasSession {
      settings.identity = .session(ttl: .nanoseconds(self.plan.sessionTTL))
    }
    settings.opensSpareConnections = plan.bug != .client(.keepsConnectionToStaleNode)
    settings.label = Array("client \(index + 1)".utf8)
    machine = ClientMachine(endpoints: endpoints, settings: settings, random: self.random.split())
  }

  /// Discards the per-process state to simulate a restart.
  func restart(endpoints: [String]) {
    generation += 1
    calls = [:]
    cancellations = []
    ownedLocks = [:]
    watches = [:]
    connections = [:]
    lastDialedNode = nil
    effects = ClientEffects()
    nextTick = .max
    followUpCalls = [:]
    highestRevision = .zero
    rejectedWatchCount = 0
    knownTokens = []
    keepAliveLeases = []
    machine = ClientMachine(
      endpoints: endpoints,
      settings: machine.settings,
      random: random.split()
    )
  }

  func now(_ globalTime: UInt64) -> Instant { clock.localTime(at: globalTime) }

  func call(
    _ kind: CallKind,
    lane: Int?,
    historyIndex: Int,
    timeout: UInt64,
    at globalTime: UInt64
  ) -> CallID {
    if case .command(.release(let release)) = kind {
      ownedLocks[release.token]?.removeAll { $0 == release.name }
    }
    let now = now(globalTime)
    let deadline = now.advanced(byNanoseconds: timeout)
    let id = machine.call(kind, deadline: deadline, now: now, into: &effects)
    calls[id] = (historyIndex, lane)
    return id
  }

  /// Counts an input of the machine, and cancels the calls that were to last until this one.
  func cancelDueCalls(at globalTime: UInt64) {
    for (call, inputCount) in cancellations where inputCount == 0 {
      machine.cancel(call, now: now(globalTime), into: &effects)
    }
    cancellations = cancellations.filter { $0.inputCount > 0 }.map { ($0.call, $0.inputCount - 1) }
  }

  func tick(at globalTime: UInt64) {
    let now = now(globalTime)
    if now >= machine.nextDeadline { machine.tick(now: now, into: &effects) }
  }

  func didConnect(_ link: UInt64, at globalTime: UInt64) {
    machine.didConnect(LinkID(link), now: now(globalTime), into: &effects)
  }

  func didReceive(_ bytes: [UInt8], on link: UInt64, at globalTime: UInt64) {
    machine.didReceive(bytes.span, on: LinkID(link), now: now(globalTime), into: &effects)
  }

  func didDisconnect(_ link: UInt64, reason: String, at globalTime: UInt64) {
    machine.didDisconnect(LinkID(link), because: reason, now: now(globalTime), into: &effects)
  }
}

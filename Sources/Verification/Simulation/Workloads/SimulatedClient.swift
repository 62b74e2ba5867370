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
  /// The in-flight calls.
  var calls: [CallID: (historyIndex: Int, lane: Int)] = [:]
  var nextTick: UInt64 = .max
  /// The follow-up call queued for each lane.
  ///
  /// A lane issues one call at a time. A client runs several lanes to make concurrent calls.
  var followUpCalls: [Int: CallKind] = [:]
  /// The fencing tokens of recent lock grants.
  var knownTokens: [UInt64] = []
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
    plan: ClientPlan,
    endpoints: [String],
    clock: VirtualClock,
    random: SplitMix64
  ) {
    self.index = index
    self.plan = plan
    self.clock = clock
    self.random = random
    machine = Self.makeMachine(plan, index, endpoints, self.random.split())
  }

  private static func makeMachine(
    _ plan: ClientPlan,
    _ index: Int,
    _ endpoints: [String],
    _ random: SplitMix64
  ) -> ClientMachine {
    var settings = ClientSettings()
    if plan.hasSession { settings.identity = .session(ttl: .nanoseconds(plan.sessionTTL)) }
    settings.label = Array("client \(index + 1)".utf8)
    return ClientMachine(endpoints: endpoints, settings: settings, random: random)
  }

  /// Discards the per-process state to simulate a restart.
  func restart(endpoints: [String]) {
    generation += 1
    calls = [:]
    watches = [:]
    connections = [:]
    effects = ClientEffects()
    nextTick = .max
    followUpCalls = [:]
    highestRevision = .zero
    rejectedWatchCount = 0
    knownTokens = []
    keepAliveLeases = []
    machine = Self.makeMachine(plan, index, endpoints, random.split())
  }

  func now(_ globalTime: UInt64) -> Instant { clock.localTime(at: globalTime) }

  func call(_ kind: CallKind, lane: Int, historyIndex: Int, timeout: UInt64, at globalTime: UInt64)
  {
    let now = now(globalTime)
    let deadline = now.advanced(byNanoseconds: timeout)
    let id = machine.call(kind, deadline: deadline, now: now, into: &effects)
    calls[id] = (historyIndex, lane)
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

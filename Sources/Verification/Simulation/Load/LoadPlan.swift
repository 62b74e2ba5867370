import RoostBase
import RoostJournal
import RoostStore

/// A steady load on a limited resource, and one event from which the cluster must recover under it.
///
/// The load is an *open loop*: its calls start at fixed times, whether or not earlier ones have
/// ended. Unlike the other workloads, it therefore doesn't relent when the cluster slows down.
package struct LoadPlan: Equatable, Sendable {
  /// The resource that is limited on every node.
  package enum Bottleneck: Sendable {
    /// The bandwidth that all of a node's connections share for sending.
    case uplink
    /// The bandwidth for writing the log.
    case disk
  }

  package enum Trigger: CaseIterable, Sendable {
    case pausedFollower, restartedFollower, cutLink, killedLeader, outage
    /// A period with a tenth of the bandwidth.
    case lowBandwidth
    /// Extra writes that start together, and need the whole bandwidth for the trigger's duration.
    case burst
  }

  /// The time between two writes of the steady load, in nanoseconds.
  static let writeInterval = 200 * SimulationPlan.millisecond
  /// The time that a call may take, including its retries, in nanoseconds.
  static let callTimeout = 30 * SimulationPlan.second
  /// The duration of a burst whose backlog outlasts the calls and their attempts, in nanoseconds.
  static let longBurstDuration = 45 * SimulationPlan.second
  /// The number of keys that receive the large values.
  static let keyCount: UInt64 = 8
  /// The bytes per second of heartbeats, reads, and renewals on the link to one follower.
  private static let overhead: UInt64 = 5000

  package var bottleneck = Bottleneck.uplink
  package var trigger: Trigger
  /// The duration of the trigger, in nanoseconds.
  package var duration: UInt64
  /// The bytes per second that are available for one copy of the log.
  ///
  /// An uplink has this much for each follower.
  package var bandwidth: UInt64 = 125_000
  /// The share of the bandwidth that the steady load takes.
  package var percentage: UInt64 = 40
  /// The percentage of the writes that come from native clients instead of HTTP clients.
  package var nativePercentage: UInt64 = 0

  package init(_ trigger: Trigger, duration: UInt64) {
    self.trigger = trigger
    self.duration = duration
  }

  init(random: inout SplitMix64) {
    let trigger = random.choose(from: Trigger.allCases)
    let duration = random.draw(from: 1000...2000) * random.choose(from: [1, 4, 12])
    self.init(trigger, duration: duration * SimulationPlan.millisecond)
    if trigger != .cutLink, random.chance(1, in: 4) { bottleneck = .disk }
    bandwidth = random.draw(from: 100_000...200_000)
    percentage = random.draw(from: 20...50)
    nativePercentage = random.choose(from: [0, 20, 80])
    if trigger == .burst, random.chance(1, in: 4) { self.duration = Self.longBurstDuration }
  }

  private var loadRate: UInt64 { bandwidth * percentage / 100 }

  /// The size of the values that make up most of the load.
  var valueByteCount: UInt64 {
    // The disk also writes padding and confirmations.
    let valueRate = loadRate - Self.overhead * (bottleneck == .disk ? 2 : 1)
    return valueRate * Self.writeInterval / SimulationPlan.second
  }

  var burstCount: Int {
    trigger == .burst ? Int(bandwidth * duration / SimulationPlan.second / valueByteCount) : 0
  }

  /// The nanoseconds that the spare bandwidth needs for the trigger's backlog and one snapshot.
  var drainTime: UInt64 {
    let backlog = (trigger == .burst ? bandwidth : loadRate) * duration / SimulationPlan.second
    let snapshot = (Self.keyCount + SimulationPlan.loadHistoryRevisions) * valueByteCount
    return (backlog + snapshot) * SimulationPlan.second / (bandwidth - loadRate)
  }
}

extension SimulationPlan {
  /// The revisions of history in a plan with a load, which keeps its snapshots small.
  fileprivate static let loadHistoryRevisions: UInt64 = 32

  /// Returns whether a seed's plan checks recovery under load, as those that end in 9 do.
  static func hasLoad(seed: UInt64) -> Bool { seed % 10 == 9 }

  /// The load under which the plan checks recovery, if any.
  var load: LoadPlan? {
    if case .load(let load)? = lifecycle.procedures.first { load } else { nil }
  }

  /// Creates a plan whose only fault is the trigger of a load.
  ///
  /// If `retainsLog` is `false`, a member that misses a few seconds needs a snapshot.
  package init(seed: UInt64, load: LoadPlan, nodeCount: Int = 3, retainsLog: Bool = true) {
    self.init(faultFreeSeed: seed, nodeCount: nodeCount, duration: Self.second)
    settlingTime = Self.second
    probeTime = Self.second
    lifecycle.procedures = [.load(load)]
    // An entry holds up to 64 KiB of requests.
    journal = JournalSettings(segmentByteCount: 131_072, blockSize: 512, payloadLimit: 110_000)
    // This takes as long on the simulated disk as a full write takes on a slow real one.
    journal.groupByteLimit = 16_384
    journal.snapshotChunkByteCount = 20_000
    stateLimits.historyRevisions = Self.loadHistoryRevisions
    stateLimits.historyAge = Self.millisecond
    if !retainsLog {
      snapshotByteCount = 100_000
      journal.maxRetainedLogBytes = 0
    }
    workload.watchPrefixes = ["k"]
    clients = ClientPlan.Route.allCases.enumerated().map { index, route in
      ClientPlan(hasSession: index % 2 == 0, concurrency: 0, route: route, watchCount: 1)
    }
    // An HTTP client makes one call at a time, so there must be one for each that can be pending.
    let callCount = load.burstCount + Int(2 * LoadPlan.callTimeout / LoadPlan.writeInterval)
    httpClients = Array(repeating: HTTPClientPlan(.load), count: callCount)
  }

  /// Replaces the plan with one that checks recovery under a random load.
  mutating func generateLoadPlan(_ random: inout SplitMix64) {
    self = SimulationPlan(
      seed: seed,
      load: LoadPlan(random: &random),
      nodeCount: random.choose(from: [3, 3, 5]),
      retainsLog: random.chance(1, in: 2)
    )
  }
}

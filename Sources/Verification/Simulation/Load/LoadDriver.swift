import RoostBase
import RoostClientCore
import RoostWire

/// Starts the calls of a ``LoadPlan`` on the simulated clients, until the workload ends.
///
/// Large values go to keys that no client reads or watches, so that their traffic is predictable.
final class LoadDriver {
  private static let lockName = WorkloadPlan.lockName(0)

  private unowned let cluster: SimulatedCluster
  private let plan: LoadPlan
  private var random: SplitMix64
  /// The index in the history of the latest attempt to acquire the lock, if any.
  private var acquireIndex: Int?

  init(_ plan: LoadPlan, cluster: SimulatedCluster) {
    self.plan = plan
    self.cluster = cluster
    random = cluster.operatorRandom.split()
  }

  /// The client that holds a lock, and acquires it again whenever it is lost.
  private var lockHolder: SimulatedClient { cluster.clients[0] }

  /// The fencing token of the lock, or `nil` if the client doesn't hold it.
  var lockToken: UInt64? {
    lockHolder.knownTokens.last.flatMap { lockHolder.machine.holds($0) ? $0 : nil }
  }

  /// Starts the calls of one interval, and schedules the next.
  func tick() {
    guard cluster.isWorkloadRunning else { return }
    cluster.queue.add(.load, at: cluster.now + LoadPlan.writeInterval)
    startLargeWrite()
    let key = Array("k\(random.below(cluster.plan.workload.keyCount))".utf8)
    if random.chance(1, in: 8) {
      let value = WorkloadPlan.value(cluster.nextValueID, padding: 0)
      start(.command(.operation(.put(Put(key: key, value: value)))))
    } else {
      start(.query(.linearizable, .get(Get(key: key))))
    }
    keepLock()
  }

  func startLargeWrite() {
    let key = Array("d\(random.below(LoadPlan.keyCount))".utf8)
    let value = WorkloadPlan.value(cluster.nextValueID, padding: plan.valueByteCount)
    start(.command(.operation(.put(Put(key: key, value: value)))))
  }

  private func start(_ kind: CallKind) {
    guard !random.chance(plan.nativePercentage, in: 100) else {
      return cluster.nativeDriver.startLoadCall(kind, on: random.choose(from: cluster.clients))
    }
    guard let driver = cluster.textDrivers.first(where: { !$0.isBusy }) as? HTTPClientDriver else {
      return cluster.reportViolation("overloaded", "calls have outlasted their timeout")
    }
    driver.client.node = Int(random.below(UInt64(cluster.nodes.count)))
    driver.start(kind)
  }

  private func keepLock() {
    let isAcquiring = acquireIndex.map { cluster.history[$0].result == nil } ?? false
    guard lockToken == nil, !isAcquiring else { return }
    if let token = lockHolder.ownedLocks.filter({ !$0.value.isEmpty }).keys.min() {
      let release = Release(token: token, name: Self.lockName)
      return cluster.nativeDriver.startLoadCall(.command(.release(release)), on: lockHolder)
    }
    acquireIndex = cluster.history.count
    let acquire = Acquire([Acquire.Target(Self.lockName, .exclusive)], wait: 0)
    cluster.nativeDriver.startLoadCall(.command(.acquire(acquire)), on: lockHolder)
  }
}

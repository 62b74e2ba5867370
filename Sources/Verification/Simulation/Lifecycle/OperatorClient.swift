import RoostBase
import RoostClientCore
import RoostWire

/// An admin's client, whose calls run the simulation until they complete.
///
/// Its requests are checked when they are applied, but they aren't part of the client history. It
/// must therefore write only keys that start with ``keyPrefix``, which the workload doesn't use.
final class OperatorClient {
  /// One connection of the client.
  private final class OperatorLink: ExternalClient {
    let id: LinkID
    unowned let owner: OperatorClient

    init(_ id: LinkID, of owner: OperatorClient) {
      self.id = id
      self.owner = owner
    }

    func didConnect() { owner.machine.didConnect(id, now: owner.now, into: &owner.effects) }

    func didReceive(_ bytes: [UInt8]) {
      owner.machine.didReceive(bytes.span, on: id, now: owner.now, into: &owner.effects)
    }

    func didDisconnect() {
      owner.connections[id] = nil
      owner.machine.didDisconnect(id, because: "reset", now: owner.now, into: &owner.effects)
    }
  }

  static let keyPrefix = "z"
  /// The time after which a call fails, in nanoseconds.
  static let callTimeout = 5 * SimulationPlan.second
  /// The time for which ``execute(_:)`` retries a command, in nanoseconds.
  static let retryTimeout = 20 * SimulationPlan.second
  /// The time for which a full reply cache restarts that timeout, in nanoseconds.
  ///
  /// It exceeds the lifetime of any cached reply.
  private static let overloadTimeout = 90 * SimulationPlan.second

  private let cluster: SimulatedCluster
  private var machine: ClientMachine
  private var effects = ClientEffects()
  private var connections: [LinkID: ExternalConnection] = [:]

  private var now: Instant { Instant(nanoseconds: cluster.now) }

  /// Creates a client of the given nodes, or one whose endpoint indexes are the node indexes.
  init(of cluster: SimulatedCluster, endpoints: [Int]? = nil, sessionTTL: Duration = .seconds(30)) {
    self.cluster = cluster
    var settings = ClientSettings()
    settings.identity = .session(ttl: sessionTTL)
    machine = ClientMachine(
      endpoints: (endpoints ?? Array(cluster.nodes.indices)).map { cluster.address(of: $0) },
      settings: settings,
      random: cluster.operatorRandom.split()
    )
    if cluster.plan.hasUsers { machine.authenticate(PermissionsModel.adminToken, into: &effects) }
  }

  deinit {
    for id in connections.keys.sorted() {
      if let connection = connections[id] { cluster.close(connection) }
    }
  }

  /// Makes a call and returns the encoded response, or `nil` if there was none.
  func call(_ kind: CallKind, timeout: UInt64 = OperatorClient.callTimeout) -> [UInt8]? {
    cluster.trace("operator", "requested \(kind.traceDescription)")
    let deadline = now.advanced(byNanoseconds: timeout)
    let id = machine.call(kind, deadline: deadline, now: now, into: &effects)
    while cluster.report.passed {
      if let result = performEffects(awaiting: id) {
        guard case .replied(let bytes) = result else { break }
        return bytes
      }
      let wakeup = max(min(machine.nextDeadline, deadline).nanoseconds, cluster.now + 1000)
      cluster.run(until: wakeup) { !effects.isEmpty }
      if now >= machine.nextDeadline { machine.tick(now: now, into: &effects) }
    }
    cluster.trace("operator", "call failed")
    return nil
  }

  /// Retries a command until the cluster applies it, and returns `nil` if that times out.
  func execute(_ command: Command) -> Reply? {
    let start = cluster.now
    var deadline = start + Self.retryTimeout
    while cluster.report.passed, cluster.now < deadline {
      if let bytes = call(.command(command)), !ClusterChecker.isNodeFailure(bytes) {
        if !ClusterChecker.isRefusal(bytes) { return try? Reply(decodingAll: bytes) }
        // The workload can fill a small reply cache with entries that outlive the retry timeout.
        // The rejection comes from the replicated state, so the cluster is available.
        if (try? Failure(decodingAll: bytes))?.code == .overloaded,
          cluster.now < start + Self.overloadTimeout
        {
          deadline = cluster.now + Self.retryTimeout
        }
      }
      cluster.run(for: 100 * SimulationPlan.millisecond)
    }
    return nil
  }

  /// Writes a value of `byteCount` bytes to the key `name`, after adding ``keyPrefix`` to it.
  @discardableResult
  func put(_ name: String, byteCount: Int = 8, options: WriteOptions = WriteOptions()) -> Reply? {
    let value = WorkloadPlan.value(cluster.now, padding: UInt64(byteCount)).prefix(byteCount)
    let put = Put(key: Array((Self.keyPrefix + name).utf8), value: Array(value), options: options)
    return execute(.operation(.put(put)))
  }

  /// Performs the pending effects, and returns the result of `call` if it has completed.
  private func performEffects(awaiting call: CallID) -> CallResult? {
    let pending = effects
    effects = ClientEffects()
    for id in pending.closes {
      if let connection = connections.removeValue(forKey: id) { cluster.close(connection) }
    }
    for (id, endpoint) in pending.connects {
      guard let node = Int(machine.endpoints[endpoint].address) else { continue }
      connections[id] = cluster.connect(OperatorLink(id, of: self), to: node)
    }
    for (id, bytes) in pending.sends {
      if let connection = connections[id] { cluster.send(bytes, on: connection) }
    }
    return pending.results.first { $0.call == call }?.result
  }
}

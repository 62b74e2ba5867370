import RoostBase
import RoostRecipes
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Concurrent register updates on three clusters.
@Suite struct QuorumRegisterTests {
  private var clusters = (0..<3).map { _ in ReplicatedState() }
  private var requestCount: UInt64 = 0

  /// Returns an update that appends the writer's number to the register.
  private func append(_ writer: UInt8) -> QuorumChange {
    let id = UInt64(writer)
    return QuorumChange(of: [1], clusterCount: 3, ids: (id, id << 32)) {
      $0.value + [writer]
    }
  }

  private mutating func execute(
    _ transaction: RoostWire.TransactionOperation,
    on cluster: Int
  ) -> TransactionReply? {
    requestCount += 1
    let identity = RequestIdentity.oneShot(OneShotID(high: 1, low: requestCount), expiry: .zero)
    var payload: [UInt8] = []
    RequestBatch.append(Request(identity, .operation(.transaction(transaction))), to: &payload)
    var output = AppliedOutput()
    clusters[cluster].apply(payload, at: LogIndex(requestCount), time: .zero, into: &output)
    guard case .transaction(let reply)? = try? Reply(decodingAll: output.replyBytes) else {
      Issue.record("the transaction failed")
      return nil
    }
    return reply
  }

  /// Runs `transaction` on each target cluster in order and passes the replies to `change`.
  ///
  /// Stops as soon as `change` returns an action other than `.wait`, and returns that action.
  private mutating func send(
    _ transaction: RoostWire.TransactionOperation,
    of change: inout QuorumChange,
    to targets: [Int]
  ) -> QuorumChange.Action {
    for target in targets {
      let next = change.handleReply(target, round: change.round, execute(transaction, on: target))
      guard case .wait = next else { return next }
    }
    return .wait
  }

  /// Runs an update while cluster 2 is down.
  ///
  /// Returns the register's new value, or `nil` if the update's outcome is unknown.
  private mutating func finish(_ change: QuorumChange) -> [UInt8]? {
    var change = change
    var transaction = change.begin()
    while true {
      switch send(transaction, of: &change, to: [0, 1]) {
      case .send(let next): transaction = next
      case .retry: transaction = change.begin()
      case .done(let state): return state.value
      case .unknown: return nil
      case .wait, .rejected, .occupied:
        Issue.record("the update is stuck although a majority responded")
        return nil
      }
    }
  }

  @Test(arguments: [0, 1, QuorumState.maxProposalIDs - 1, QuorumState.maxProposalIDs, 200])
  mutating func appliesInterruptedUpdateOnce(laterUpdateCount: Int) throws {
    var interrupted = append(1)
    guard case .send(let accept) = send(interrupted.begin(), of: &interrupted, to: [0, 1]) else {
      throw WireError.invalid("prepare result")
    }
    _ = send(accept, of: &interrupted, to: [0])
    let others = (0..<laterUpdateCount).map { UInt8($0 + 2) }
    for writer in others { _ = finish(append(writer)) }
    #expect(finish(interrupted) == (laterUpdateCount < QuorumState.maxProposalIDs ? [1] : nil))
    #expect(finish(append(255)) == [1] + others + [255])
  }

  @Test(arguments: UInt64(0)..<scaled(10, full: 30))
  mutating func appliesEveryUpdateOnceUnderRandomInterleaving(seed: UInt64) throws {
    var random = SplitMix64(seed: seed)
    var changes = (1...5).map(append)
    var inFlight:
      [(writer: Int, cluster: Int, round: UInt64, transaction: RoostWire.TransactionOperation)] =
        []
    func broadcast(_ transaction: RoostWire.TransactionOperation, from writer: Int) {
      inFlight += (0..<3).map { (writer, $0, changes[writer].round, transaction) }
    }
    for writer in changes.indices { broadcast(changes[writer].begin(), from: writer) }
    var results: [[UInt8]] = []
    while !inFlight.isEmpty {
      let (writer, cluster, round, transaction) = inFlight.remove(
        at: Int(random.below(UInt64(inFlight.count)))
      )
      switch changes[writer].handleReply(cluster, round: round, execute(transaction, on: cluster)) {
      case .send(let next): broadcast(next, from: writer)
      case .retry: broadcast(changes[writer].begin(), from: writer)
      case .done(let state): results.append(state.value)
      case .wait, .rejected, .occupied, .unknown: break
      }
    }
    let value = finish(append(6)) ?? []
    #expect(value.sorted() == [1, 2, 3, 4, 5, 6])
    #expect(Set(results) == Set((1...5).map { Array(value.prefix($0)) }))
  }
}

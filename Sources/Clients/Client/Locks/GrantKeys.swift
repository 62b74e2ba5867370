import RoostValues
import RoostWire
import Synchronization

/// A registry of the keys that this client wrote with `Expiration.grant`.
///
/// The cluster attaches these keys to the session, so they expire if the client crashes. When
/// it releases a grant, the client deletes the grant's keys unless they have been overwritten.
final class GrantKeys: Sendable {
  private struct TrackedKeys {
    /// A map from each key to the revision that wrote it, or to 0 if the revision is unknown.
    var revisions: [[UInt8]: UInt64] = [:]
    /// The number of writes to each key that are in flight.
    var pendingWrites: [[UInt8]: Int] = [:]
  }

  private let grants = Mutex<[FencingToken: TrackedKeys]>([:])

  /// Records a write that is about to be sent.
  ///
  /// Balance each call with `endWrite` or `failWrite`.
  func beginWrite(_ key: [UInt8], _ expiration: Expiration) {
    switch expiration {
    case .grant(let grant):
      grants.withLock {
        $0[grant.token, default: TrackedKeys()].pendingWrites[key, default: 0] += 1
      }
    case .kept: invalidateRevision(of: key)
    default: break
    }
  }

  /// Records that a write or deletion was applied.
  func didWrite(_ key: [UInt8], _ expiration: Expiration, revision: UInt64 = 0) {
    guard expiration != .kept else { return invalidateRevision(of: key) }
    grants.withLock { grants in
      // A new expiration detaches the key from any earlier grant.
      for token in Array(grants.keys) { grants[token]?.revisions[key] = nil }
      if case .grant(let grant) = expiration { grants[grant.token]?.revisions[key] = revision }
    }
  }

  /// Records that a write is no longer pending, whether or not it was applied.
  func endWrite(_ key: [UInt8], _ expiration: Expiration) {
    guard case .grant(let grant) = expiration else { return }
    grants.withLock { grants in
      guard let count = grants[grant.token]?.pendingWrites[key] else { return }
      grants[grant.token]?.pendingWrites[key] = count > 1 ? count - 1 : nil
    }
  }

  /// Ends a failed write, attaching the key to its grant if the write may have been applied.
  func failWrite(_ key: [UInt8], _ expiration: Expiration, error: any Error) {
    if case .grant(let grant) = expiration, (error as? RoostError)?.mayHaveHappened ?? true {
      grants.withLock { $0[grant.token]?.revisions[key] = 0 }
    }
    endWrite(key, expiration)
  }

  /// Marks a key's revision as unknown, leaving the key attached to its grant.
  private func invalidateRevision(of key: [UInt8]) {
    grants.withLock { grants in
      for token in Array(grants.keys) where grants[token]?.revisions[key] != nil {
        grants[token]?.revisions[key] = 0
      }
    }
  }

  func stopTracking(_ grant: Grant) { grants.withLock { $0[grant.token] = nil } }

  /// Returns the operations of each transaction that deletes a grant's keys.
  func removals(of grant: Grant) -> [[Operation]] {
    guard let session = grant.session, let keys = grants.withLock({ $0[grant.token] })
    else { return [] }
    var revisions = keys.revisions
    for key in keys.pendingWrites.keys { revisions[key] = 0 }
    var batches: [[Operation]] = []
    var byteCount = Self.maxBatchByteCount
    for (key, revision) in revisions {
      var compares = [Compare(.lease(key: key, session))]
      if revision > 0 { compares.append(Compare(.modified(key: key, revision))) }
      let removal = TransactionOperation(compares: compares, then: [.delete(Delete(key: key))])
      let removalByteCount = 3 * key.count + 64
      if byteCount + removalByteCount > Self.maxBatchByteCount {
        batches.append([])
        byteCount = 0
      }
      batches[batches.count - 1].append(.transaction(removal))
      byteCount += removalByteCount
    }
    return batches
  }

  /// The size limit for one batch of removals.
  ///
  /// Each removal counts as over 64 bytes and has two comparisons, so this also keeps a batch
  /// within the transaction size limit.
  private static let maxBatchByteCount = 64 * CommandLimits.maxTransactionSize / 2
}

import RoostWire
import Synchronization

/// A registry of the keys that this client wrote with `Expiration.grant`.
///
/// The cluster attaches these keys to the session, so they expire if the client crashes. Before
/// releasing a grant, the client deletes the grant's keys unless they have been overwritten.
final class GrantKeys: Sendable {
  /// A map from each key to the revision that wrote it, or to 0 if the revision is unknown.
  private typealias KeyRevisions = [[UInt8]: UInt64]

  private let grants = Mutex<[UInt64: KeyRevisions]>([:])

  /// Runs a write and tracks the key if it expires with a grant.
  func trackWrite(
    _ expiration: Expiration,
    _ key: [UInt8],
    _ write: () async throws -> Reply,
    revision: (Reply) -> UInt64?
  ) async throws -> Reply {
    guard case .grant(let grant) = expiration else {
      let reply = try await write()
      // Overwriting the key detaches it from any earlier grant.
      untrack(key)
      return reply
    }
    let token = grant.token
    let previousRevision = grants.withLock { $0[token, default: [:]].updateValue(0, forKey: key) }
    do {
      let reply = try await write()
      grants.withLock { $0[token]?[key] = revision(reply) ?? 0 }
      return reply
    } catch let error as ClientError where !error.mayHaveHappened {
      grants.withLock { $0[token]?[key] = previousRevision }
      throw error
    }
  }

  /// Tracks a key that is about to be written with `Expiration.grant`.
  func track(_ key: [UInt8], of grant: Grant) {
    grants.withLock { $0[grant.token, default: [:]][key] = 0 }
  }

  /// Stops tracking a key that was deleted or overwritten with a different expiration.
  func untrack(_ key: [UInt8]) {
    grants.withLock { grants in
      for token in grants.keys { grants[token]?.removeValue(forKey: key) }
    }
  }

  /// Stops tracking a grant's keys and returns the transactions that delete them.
  func takeRemovals(of grant: Grant) -> [RoostWire.TransactionOperation] {
    guard let session = grant.session,
      let revisions = grants.withLock({ $0.removeValue(forKey: grant.token) })
    else { return [] }
    let removals = revisions.map { key, revision in
      var compares = [Compare(.lease(key: key, session))]
      if revision > 0 { compares.append(Compare(.modified(key: key, revision))) }
      let delete = Operation.delete(Delete(key: key))
      return Operation.transaction(
        RoostWire.TransactionOperation(compares: compares, then: [delete])
      )
    }
    // A transaction has at most 4096 steps, and each key takes up to four.
    return stride(from: 0, to: removals.count, by: 1000).map { start in
      RoostWire.TransactionOperation(
        then: Array(removals[start..<min(start + 1000, removals.count)])
      )
    }
  }
}
